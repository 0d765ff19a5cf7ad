"""Selector evaluation on encoded messages and on dictionaries, compared with other expression evaluators.

The peers are rule-engine, whose language is the most similar, and evalidate, which compiles checked Python. Neither
has three-valued logic. For encoded messages, they use Proton's decoder or that of jmsish.
"""

from __future__ import annotations

import argparse
import importlib.util
import time
from collections.abc import Callable
from statistics import median
from typing import Any, NamedTuple

from jmsish import Selector, TextMessage
from jmsish.codec.message import ReceivedMessage, encode_for_send
from jmsish.codec.message.selectors import predicate
from jmsish.destination import Queue
from tests.bench import report

TEXT = "colour = 'red' AND weight > 10"
PROPERTIES = {"region": "north", "colour": "red", "count": 5, "weight": 11, "fragile": True}
BATCH = 1000


class Evaluator(NamedTuple):
    """Evaluates the expression on an encoded message, and on its decoded properties."""

    name: str
    data: Callable[[], Any] | None
    properties: Callable[[], Any] | None


def payload() -> bytes:
    """Return an encoded message with five properties."""
    message = TextMessage("x" * 100)
    message.properties.update(PROPERTIES)
    return encode_for_send(
        message,
        message_id="ID:6f6a4c9e-5a0e-4b0e-9a57-0d9b2a3c1e5f:100001",
        timestamp=1_700_000_000_000,
        now=1_700_000_000_000,
        destination=Queue("q"),
        delivery_mode=2,
        priority=4,
        ttl=0,
    )


def jmsish_evaluator(data: bytes) -> Evaluator:
    selector = Selector(TEXT)
    selects, select, get = predicate(selector), selector.select, PROPERTIES.get
    return Evaluator("jmsish", lambda: selects(data, 0), lambda: select(get))


def peers(data: bytes) -> list[Evaluator]:
    """Return every combination of an installed evaluator and a decoder."""
    results = []
    evaluators: list[tuple[str, Callable[[dict[str, Any]], Any]]] = []
    if importlib.util.find_spec("evalidate") is not None:
        from evalidate import Expr

        expression = Expr("colour == 'red' and weight > 10")
        evaluators.append(("evalidate", lambda properties: expression.eval(None, properties)))
    if importlib.util.find_spec("rule_engine") is not None:
        from rule_engine import Context, Rule

        rule = Rule("colour == 'red' and weight > 10", context=Context(default_value=None))
        evaluators.append(("rule-engine", rule.matches))
    for name, evaluate in evaluators:
        decode = proton_decoder(data)
        if decode is not None:
            results.append(with_decoder(f"{name}, proton decodes", evaluate, decode, evaluate))
        results.append(with_decoder(f"{name}, jmsish decodes", evaluate, jmsish_decoder(data), None))
    return results


def with_decoder(
    name: str,
    evaluate: Callable[[dict[str, Any]], Any],
    decode: Callable[[], dict[str, Any]],
    evaluate_dict: Callable[[dict[str, Any]], Any] | None,
) -> Evaluator:
    return Evaluator(
        name, lambda: evaluate(decode()), None if evaluate_dict is None else lambda: evaluate_dict(PROPERTIES)
    )


def proton_decoder(data: bytes) -> Callable[[], dict[str, Any]] | None:
    if importlib.util.find_spec("proton") is None:
        return None
    from proton import Message

    def decode() -> dict[str, Any]:
        message = Message()
        message.decode(data)
        properties: dict[str, Any] = message.properties
        return properties

    return decode


def jmsish_decoder(data: bytes) -> Callable[[], dict[str, Any]]:
    return lambda: ReceivedMessage(data).application_properties()


def rate(call: Callable[[], Any] | None, count: int) -> float:
    """Return evaluations per CPU second, including the overhead of the call."""
    if call is None:
        return 0.0
    assert call(), "the message should match"
    cpu = time.process_time()
    for _ in range(count):
        call()
    return count / (time.process_time() - cpu)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=100_000, help="evaluations per run")
    parser.add_argument("--repeat", type=int, default=5, help="runs; the median is reported")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options: argparse.Namespace) -> dict[str, Any]:
    data = payload()
    print(f"{report.machine()}; {TEXT!r} on a message of {len(data)} bytes with {len(PROPERTIES)} properties\n")
    evaluators = [jmsish_evaluator(data), *peers(data)]
    if len(evaluators) == 1:
        print("skipping peers: none is installed (pip install '.[peers]')")
    # The peers are slower, so they get fewer iterations.
    counts = {
        evaluator.name: options.n if evaluator.name == "jmsish" else max(1, options.n // 10) for evaluator in evaluators
    }
    results: dict[str, list[tuple[float, float]]] = {evaluator.name: [] for evaluator in evaluators}
    for _ in range(options.repeat):
        for evaluator in evaluators:
            count = counts[evaluator.name]
            results[evaluator.name].append((rate(evaluator.data, count), rate(evaluator.properties, count)))
    figures = {
        name: {"data": median(first for first, _ in result), "properties": median(second for _, second in result)}
        for name, result in results.items()
    }
    best = figures["jmsish"]["data"]
    rows = [
        [
            name,
            report.figure(result["data"]),
            report.times(best / result["data"]),
            report.figure(result["properties"]) if result["properties"] else "",
        ]
        for name, result in figures.items()
    ]
    print(report.table(["evaluator", "encoded messages per second", "jmsish speed-up", "dicts per second"], rows))
    report.write_json(options.json, figures)
    return figures
