"""Exchanges, bindings and freezes.

A message goes once to every queue with a matching binding, or to none if one of them is full. The queues share its
bytes. An exchange's bindings are an immutable table that a change set replaces as a whole, so routing never sees a
partial change.

A *freeze* pauses routing through an exchange while the freeze's owner changes the bindings. Messages wait at the
exchange's *gate* until the freeze ends, which is called the *thaw*.
"""
