"""Run the tests on a Windows build of CPython under Wine: python -m tests.compatibility.wine [ARGUMENT...]

Without arguments, this runs the whole suite except tests/interop, which takes about an hour. Any arguments are given to
the Windows Python instead, as in ``-m pytest tests/unit/drivers`` or ``-m jmsish demo``.

JMSISH_WINE_DIRECTORY holds the installation, about 1 GB.
"""

import os
import shutil
import sys
from pathlib import Path

from tests.compatibility.wine.interpreter import LINKER, install_interpreter
from tests.compatibility.wine.prefix import Prefix, to_windows_path

ROOT = Path(__file__).resolve().parents[3]
VERSION = (ROOT / ".python-version").read_text().strip()
PROGRAMS = {
    "wine": "the Debian packages wine and wine64",
    LINKER: "the Debian package binutils-mingw-w64-x86-64",
    "micromamba": "micromamba",
}


def install_project(prefix, home, venv, extras):
    """Create a virtual environment as the README does, unless there is one for this checkout and its requirements."""
    project = f"{to_windows_path(ROOT)}[{extras}]"
    record = venv / "installed-from.txt"
    inputs = project.encode() + (ROOT / "pyproject.toml").read_bytes() + (ROOT / "constraints.txt").read_bytes()
    if record.exists() and record.read_bytes() == inputs:
        return
    pip_install = ["-m", "pip", "install", "--quiet", "-c", "constraints.txt", "--editable", project]
    if not venv.exists() and prefix.run(home / "python.exe", "-m", "venv", to_windows_path(venv)):
        sys.exit(f"cannot create the virtual environment {venv}")
    if prefix.run(venv / "Scripts" / "python.exe", *pip_install):
        sys.exit(f"cannot install the project in {venv}: correct the error above, or delete that directory")
    record.write_bytes(inputs)


def list_parts():
    """Divide the suite, because on Windows a test that times out ends the whole pytest process."""
    tests = Path("tests")
    divided = [tests / name for name in ("compatibility", "generated", "integration")]
    parts = {part for folder in (tests, *divided) for part in folder.iterdir()} - {*divided, tests / "interop"}
    return sorted(part.as_posix() for part in parts if part.match("test_*.py") or any(part.rglob("test_*.py")))


def main(arguments):
    for program, package in PROGRAMS.items():
        if shutil.which(program) is None:
            sys.exit(f"{program} is not on the PATH: install {package}")
    directory = Path(os.environ.get("JMSISH_WINE_DIRECTORY", ROOT / ".tox" / "windows")).resolve()
    home, venv = directory / f"python-{VERSION}", directory / f"venv-{VERSION}"
    python = venv / "Scripts" / "python.exe"
    os.chdir(ROOT)
    install_interpreter(home, VERSION)
    prefix = Prefix(directory / "prefix", search_path=[home, home / "Library" / "bin"])
    prefix.start()
    install_project(prefix, home, venv, "cli,test")  # Proton has no Windows wheel for this Python.
    if arguments:
        return prefix.run(python, *arguments)
    failed = [part for part in list_parts() if prefix.run(python, "-m", "pytest", "-q", part)]
    print(f"FAILED: {' '.join(failed)}" if failed else "every part passed")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
