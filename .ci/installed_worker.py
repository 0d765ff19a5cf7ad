"""Send a request through `jmsish worker`, using the installed package. `--extras` also imports the optional modules."""

import importlib
import pkgutil
import subprocess
import sys
from pathlib import Path

import jmsish

APPLICATION = """
import jmsish

worker = jmsish.Worker({url!r})

@worker.listener("orders")
def bill(order: dict):
    return {{"invoice": order["id"]}}
"""

assert Path(jmsish.__file__).is_relative_to(sys.prefix), f"{jmsish.__file__} is not the installed package"

if "--extras" in sys.argv:
    for module in (each.name for each in pkgutil.iter_modules(jmsish.__path__)):
        if module not in ("__main__", "proton"):
            importlib.import_module(f"jmsish.{module}")

with jmsish.EmbeddedBroker() as broker:
    Path("billing.py").write_text(APPLICATION.format(url=broker.listen().url))
    with subprocess.Popen(["jmsish", "worker", "billing"]) as worker, jmsish.JMSTemplate(broker.url) as template:
        try:
            reply = template.request("orders", json={"id": 7}, timeout=120)
        finally:
            worker.terminate()
assert reply.json() == {"invoice": 7}
assert worker.returncode == 0, f"the worker exited with status {worker.returncode}"
