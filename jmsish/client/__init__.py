"""JMS semantics on top of the AMQP engine, without I/O.

A driver owns a `ClientConnection`. It feeds the connection bytes and the current time, writes its output, and runs its
procedures (see `operations`). Nothing here uses sockets or threads, so the sync and asyncio APIs share all of it.

References such as "Part 2, 2.6.7" are to the AMQP 1.0 specification.
"""
