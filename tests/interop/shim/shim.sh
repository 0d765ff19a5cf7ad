#!/bin/sh
# Set JMSISH_PYTHON if jmsish is not installed for python3.
exec "${JMSISH_PYTHON:-python3}" "$(dirname "$0")/shim.py" "$@"
