import os
import sys

try:
    from django.core.management import execute_from_command_line
except ImportError:
    sys.exit("This example needs Django: pip install django")

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
    execute_from_command_line(sys.argv)
