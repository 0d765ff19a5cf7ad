"""The results of `jmsish doctor`, and its exit status."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

OK = "ok"
MISSING = "missing"
FAILED = "failed"
SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one connection stage or feature check. The field names are the keys of the JSON output."""

    what: str
    """The name of the stage or check, such as ``TLS``, ``open`` (the login) or ``send``."""
    result: str
    """`OK`, `MISSING` (not supported by the broker), `FAILED` or `SKIPPED`."""
    detail: str = ""
    advice: str = ""
    """A suggested fix for a failure."""


class StageError(Exception):
    """A stage of connecting, such as DNS, TCP or TLS, failed, so later stages cannot run."""

    def __init__(self, detail: str, advice: str = "") -> None:
        super().__init__(detail)
        self.advice = advice


@dataclass(slots=True)
class Report:
    """All findings for one URL."""

    url: str
    findings: list[Finding] = field(default_factory=list)

    def add(self, finding: Finding) -> None:
        self.findings.append(finding)

    def with_result(self, result: str) -> list[Finding]:
        return [finding for finding in self.findings if finding.result == result]

    @property
    def status(self) -> int:
        """The exit status: 0 success, 1 a feature check failed, 3 unreachable, 4 connection refused by the broker."""
        failed = [finding.what for finding in self.with_result(FAILED)]
        if "open" in failed:
            return 4
        is_open = any(finding.what == "open" for finding in self.findings)
        return 1 if failed and is_open else 3 if failed else 0

    def summary(self) -> str:
        failed, missing = _join_names(self.with_result(FAILED)), _join_names(self.with_result(MISSING))
        if self.status >= 3:
            return f"no connection: {failed} failed"
        if not failed and not any(finding.what == "send" for finding in self.with_result(OK)):
            return "connected; sending and receiving were not tested"
        verdict = f"{failed} failed" if failed else "all supported features work"
        return f"{verdict}; missing: {missing}" if missing else verdict


def _join_names(findings: Iterable[Finding]) -> str:
    return ", ".join(finding.what for finding in findings)
