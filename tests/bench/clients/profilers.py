"""Two profilers: one samples where CPU time goes, and the other counts work regardless of machine load."""

import resource
import signal
import sys
import threading
from collections import Counter

INTERVAL = 0.001
ROWS = 60


def location(code, line=None):
    return f"{'/'.join(code.co_filename.split('/')[-2:])}:{line or code.co_firstlineno} {code.co_name}"


class Sampler:
    """Samples the main thread. Unlike tracing, this does not inflate small functions, but it needs a long run.

    If `only` names a function, samples outside it are ignored.
    """

    def __init__(self, only=None):
        self.only = only
        self.own, self.cumulative, self.lines = Counter(), Counter(), Counter()

    def enable(self):
        signal.signal(signal.SIGPROF, self.sample)
        signal.setitimer(signal.ITIMER_PROF, INTERVAL, INTERVAL)

    def disable(self):
        signal.setitimer(signal.ITIMER_PROF, 0)

    def sample(self, _signal, top):
        stack, frame = set(), top
        while frame is not None:
            stack.add(frame.f_code)
            frame = frame.f_back
        if any(self.only in (None, code.co_name) for code in stack):
            self.own[top.f_code] += 1
            self.lines[top.f_code, top.f_lineno] += 1
            self.cumulative.update(stack)

    def summary(self, cpu_seconds, operations):
        weight = cpu_seconds / operations * 1e6 / max(self.own.total(), 1)
        lines = [f"{self.own.total()} samples; µs per operation", "     own    total  function"]
        for code, count in self.own.most_common(ROWS):
            lines.append(f"{count * weight:8.2f} {self.cumulative[code] * weight:8.2f}  {location(code)}")
        lines.append("     own  line")
        lines += [f"{count * weight:8.2f}  {location(*key)}" for key, count in self.lines.most_common(ROWS)]
        return "\n".join(lines)


class CallCounter:
    """Counts Python calls, bytecodes, socket system calls and thread wake-ups.

    Create it before the threads that it should trace. Polls and wake-ups depend on timing, which tracing changes.
    """

    def __init__(self):
        self.calls, self.bytecodes, self.system_calls = Counter(), Counter(), Counter()
        self.enabled = False
        for module in (sys, threading):
            module.settrace(self.trace)
            module.setprofile(self.trace_builtin)

    def enable(self):
        self.wakeups = -resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
        self.enabled = True

    def disable(self):
        self.enabled = False
        self.wakeups += resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw

    def trace(self, frame, event, _argument):
        if not self.enabled:
            return None
        if event == "opcode":
            self.bytecodes[frame.f_code] += 1
        elif event == "call":
            frame.f_trace_opcodes, frame.f_trace_lines = True, False
            self.calls[frame.f_code] += 1
        return self.trace

    def trace_builtin(self, _frame, event, function):
        if self.enabled and event == "c_call" and function.__qualname__.startswith(("socket.", "poll.", "epoll.")):
            self.system_calls[function.__name__] += 1

    def summary(self, cpu_seconds, operations):
        totals = {"calls": self.calls.total(), "bytecodes": self.bytecodes.total(), "wake-ups": self.wakeups}
        counts = [f"{count / operations:.1f} {name}" for name, count in (totals | self.system_calls).items()]
        lines = [f"per operation: {', '.join(counts)}", "bytecodes  calls  function"]
        for code, count in self.bytecodes.most_common(ROWS):
            lines.append(f"{count / operations:9.0f} {self.calls[code] / operations:6.1f}  {location(code)}")
        return "\n".join(lines)


PROFILERS = {"time": Sampler, "counts": CallCounter}
