"""`jmsish demo`: processes orders in transactions, injects failures, and verifies that no order was lost.

The logic does no I/O: `orders` parses the input, `plan` chooses the failures, `workflow` yields the steps, `audit`
verifies the run and `trace` draws a timeline. `sync_runner` and `aio_runner` execute the steps with the two APIs.
"""
