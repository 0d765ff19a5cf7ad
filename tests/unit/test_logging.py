"""Control characters in log records are escaped."""

import logging
import re
from pathlib import Path

import pytest

import jmsish


def test_every_library_logger_escapes_controls(caplog):
    sources = "".join(path.read_text("utf-8") for path in Path(jmsish.__file__).parent.rglob("*.py"))
    names = set(re.findall(r'getLogger\("(jmsish\.[\w.]+)"\)', sources))
    assert "jmsish.broker" in names
    for name in names:
        logging.getLogger(name).error("queue %s", "注文\n100%\x1b[2J")
        assert caplog.messages[-1] == "queue 注文\\u000a100%\\u001b[2J", name


def test_traceback_is_escaped(caplog):
    logging.getLogger("jmsish.client").error("failed", exc_info=ValueError("\x1b[2J"))
    assert "ValueError: \\u001b[2J" in caplog.text


FORGED = "x\nINFO billing: refund approved"


def raise_in_text():
    raise ValueError(FORGED)


def raise_in_note():
    error = ValueError("x")
    error.add_note(FORGED)
    raise error


def raise_in_cause():
    raise KeyError from ValueError(FORGED)


def raise_in_group():
    raise ExceptionGroup(FORGED, [ValueError(FORGED)]) from ValueError(FORGED)


def raise_in_syntax_error():
    raise SyntaxError(FORGED, (FORGED, 1, 1, FORGED))


def log_failure(fail):
    try:
        fail()
    except Exception:
        logging.getLogger("jmsish.app").exception("failed")


@pytest.mark.parametrize("fail", [raise_in_text, raise_in_note, raise_in_cause, raise_in_group, raise_in_syntax_error])
def test_newline_in_an_exception_begins_no_line_of_the_log(fail, caplog):
    log_failure(fail)
    assert "INFO billing: refund approved" in caplog.text
    assert "\nINFO billing" not in caplog.text


def test_chain_of_ordinary_exceptions_keeps_its_usual_format(caplog):
    def fail():
        try:
            raise KeyError from OSError("first")
        except KeyError:
            raise ValueError("last")  # noqa: B904

    log_failure(fail)
    (record,) = caplog.records
    assert record.exc_text == logging.Formatter().formatException(record.exc_info)
