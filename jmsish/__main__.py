"""Runs the ``jmsish`` command for ``python -m jmsish``."""

import sys

from jmsish.cli.main import main

sys.exit(main())
