"""The loss matrix: every message must be processed, still queued, dead-lettered or reported as failed.

`applications` has the programs under test, and `pipeline` accounts for their messages.
"""
