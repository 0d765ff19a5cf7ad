import re
import subprocess
import sys

from tests.support.docs.pages import ROOT, read
from tests.support.generate_sync import PACKAGE, TARGETS


def test_generated_modules_are_current():
    command = [sys.executable, "-m", "tests.support.generate_sync", "--check"]
    subprocess.run(command, cwd=ROOT, check=True)


def test_exactly_the_generated_modules_are_marked_for_review_tools():
    patterns = re.findall(r"^jmsish/(\S+) linguist-generated$", read(".gitattributes"), re.MULTILINE)
    marked = {path for pattern in patterns for path in PACKAGE.glob(pattern)}
    assert marked == {PACKAGE / target for target in TARGETS.values()}
