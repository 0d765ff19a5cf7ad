"""Runs a client procedure against a scripted peer, with a script for the moments at which the call must wait."""


def play(peer, steps, *events):
    """Run a procedure, and let the next event happen whenever neither side can make progress.

    An event is a function, or an exception class that ends the wait. Unlike `Peer.run`, this fails if the call waits
    more often or less often than there are events.
    """
    remaining = list(events)
    try:
        future, _ = next(steps)
        while True:
            peer.pump()
            if future.done():
                error = future.exception()
                future, _ = steps.send(future.result()) if error is None else steps.throw(error)
                continue
            assert remaining, "the call hangs"
            event = remaining.pop(0)
            if isinstance(event, type):
                future, _ = steps.throw(event("the wait has ended"))
            else:
                event()
    except StopIteration as stop:
        return stop.value
    finally:
        peer.pump()
        assert not remaining, "the call has ended without waiting"
