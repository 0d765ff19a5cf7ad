"""Read the pages of a monitoring server."""

import json
from contextlib import closing
from http.client import HTTPConnection


def fetch(url, path, method="GET"):
    """Return the status and body of a response."""
    with closing(HTTPConnection(url.removeprefix("http://"), timeout=60)) as client:
        client.request(method, path)
        response = client.getresponse()
        return response.status, response.read().decode()


def probes(url):
    """Return the statuses of /livez and /readyz."""
    return fetch(url, "/livez")[0], fetch(url, "/readyz")[0]


def report(url):
    return json.loads(fetch(url, "/livez")[1])


def scrape(url):
    """Return the value of each series by its name and label values, which are in the order of their label names."""
    from prometheus_client.parser import text_string_to_metric_families

    status, text = fetch(url, "/metrics")
    assert status == 200, text
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    series = {(s.name, *(value for _, value in sorted(s.labels.items()))): s.value for s in samples}
    assert len(series) == len(samples), "duplicate series"
    return series
