"""A model that accounts for every message.

It builds a small system from a random choice of features (`features.py`), runs it through the public API with failures,
repeats, replays, restarts and cuts (`system.py`), and compares the result with each message's known fate (`ledger.py`).
It also checks progress: beside a long job (`deployment.py`), beside a slow target (`back_pressure.py`), and after cuts
(`liveness.py`). `changing_consumers.py` and `session_batches.py` account for sessions that have no worker.
To add a feature, give it a line in `FEATURES`, and use it in `service.py`, `system.py` or `incidents.py`.
"""
