"""Internal: `jmsish move`: moves messages to another destination or broker, or replays dead letters.

`command` has the arguments, and `loops` the three ways to move: in transactions, by forwarding, and by a scan.
`source` decides which messages move and copies them, `targets` finds where they go, and `guard` refuses a topic that
would discard them. `window` confirms the sends of a move without transactions, and `remainder` says what is left.
Only `client` uses the client's private members.
"""
