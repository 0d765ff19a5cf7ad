"""The measured programs. Each runs in its own process; `protocol.py` describes how the harness controls them."""
