"""Breaks the connection of short programs at every frame, and checks the delivery guarantees after each fault.

    programs    what an application does, through the public API alone
    faults      the proxy that counts frames and injects the faults
    ledger      what the program was told, to compare with the queues
    case        one run of one program
    simulation  an event loop, a network and a broker without I/O or real time
    campaign    the choice of faults, and the places where a case can run

With ``--endings``, the connection stays, and a call ends early instead: see `endings` and `early_programs`.

``python -m tests.generated.sweep --help`` shows how to run it, and how to repeat one case with its frames.
"""
