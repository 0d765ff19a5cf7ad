"""Run the examples, manual code and application tests of each release against the current package.

Each release is taken from git, and its package is replaced with the one in this checkout. The run fails if a test
fails that accepted.py does not list, or if a listed difference no longer occurs.

The table in handlers/ then runs on each release that has the inbox. A handler that works on one must work now.
"""

import argparse
import io
import json
import os
import posixpath
import shutil
import stat
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from tests.compatibility.released.accepted import ACCEPTED
from tests.compatibility.released.handlers.compare import compare_handlers
from tests.compatibility.released.releases import RELEASES
from tests.compatibility.released.verdict import Outcome, judge

ROOT = Path(__file__).resolve().parents[3]
PYTEST = "-m pytest -q --tb=short -r N --no-summary --continue-on-collection-errors -p released_plugin".split()


def open_archive(release):
    archive = subprocess.run(["git", "archive", "--format=zip", release.commit], cwd=ROOT, capture_output=True)
    if archive.returncode:
        reason = archive.stderr.decode(errors="replace").strip()
        sys.exit(f"cannot read the release {release.commit} from git ({reason}): use a clone with its full history")
    return zipfile.ZipFile(io.BytesIO(archive.stdout))


def extract_package(release, folder):
    with open_archive(release) as files:
        files.extractall(folder, [name for name in files.namelist() if name.startswith("jmsish/")])
    return folder


def prepare(release, tree):
    """Extract a release, with the current package in place of its own."""
    with open_archive(release) as files:
        for entry in files.infolist():
            if entry.filename.startswith("jmsish/"):
                continue
            path = Path(files.extract(entry, tree))
            if stat.S_ISLNK(entry.external_attr >> 16):  # the examples' data is linked into the package
                target = posixpath.join(posixpath.dirname(entry.filename), files.read(entry).decode())
                path.write_bytes(files.read(posixpath.normpath(target)))
    for path in tree.glob("tests/**/*.py"):
        text = path.read_text(encoding="utf-8")
        for old, new in release.replacements.items():
            text = text.replace(old, new)
        path.write_text(text, encoding="utf-8")
    shutil.copytree(ROOT / "jmsish", tree / "jmsish", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(Path(__file__).with_name("plugin.py"), tree / "released_plugin.py")


def run_pytest(release, tree, *arguments):
    """Return the outcome of each test by its name."""
    report = tree / "outcomes.json"
    report.unlink(missing_ok=True)
    environment = {**os.environ, "PYTHONPATH": str(tree), "PYTEST_ADDOPTS": release.pytest_options}
    command = [sys.executable, *PYTEST, *["--ignore-wording"] * release.ignores_wording, *arguments]
    status = subprocess.run(command, cwd=tree, env=environment).returncode
    if status not in (0, 1, 5):  # passed, failed, or nothing selected
        sys.exit(f"pytest ended with status {status}")
    return {name: Outcome(*each) for name, each in json.loads(report.read_text(encoding="utf-8")).items()}


def check(release, tree, keyword, processes):
    """Run a release's tests, print what differs, and return the verdict."""
    print(f"== {release.commit}: {release.title}", flush=True)
    prepare(release, tree)
    selection = " and ".join(f"({each})" for each in (release.keyword, keyword) if each)
    options = ["-n", processes, "--dist", "loadfile", "-k", selection]
    options += [f"--ignore={each}" for each in release.ignored]
    outcomes = run_pytest(release, tree, *options, *release.paths)
    accepted = [each for each in ACCEPTED if each.release == release.commit]
    verdict = judge(outcomes, accepted, is_complete=not keyword)
    if failed := [name for name in verdict.unlisted if "::" in name]:
        # A released test cannot be corrected if it assumes an idle machine, so each failure gets a run on its own.
        first_outcomes, outcomes = outcomes, outcomes | run_pytest(release, tree, *failed)
        verdict = judge(outcomes, accepted, is_complete=not keyword)
        for name in failed:
            if outcomes[name].status != "failed":
                print(f"PASSED ONLY ON A SECOND RUN {name}\n{first_outcomes[name].report}")
    for name in verdict.unlisted:
        print(f"\nUNLISTED FAILURE {name}\n{outcomes[name].report}")
    for pattern in verdict.stale:
        print(f"NO LONGER FAILS AS LISTED {pattern}: correct tests/compatibility/released/accepted.py")
    return verdict


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.compatibility.released", description=__doc__)
    parser.add_argument("commits", metavar="RELEASE", nargs="*", help=f"{', '.join(RELEASES)} (default: all)")
    parser.add_argument("-k", dest="keyword", default="", help="run only the tests that match, as in pytest")
    parser.add_argument("-n", dest="processes", default="auto", help="the number of processes (default: auto)")
    parser.add_argument("--keep", metavar="DIR", type=Path, help="keep each release's tree in this new folder")
    parser.add_argument("--only", choices=["tests", "handlers"], help="run one part; -k implies tests")
    arguments = parser.parse_args()
    if unknown := set(arguments.commits) - RELEASES.keys():
        parser.error(f"unknown release {min(unknown)}: choose from {', '.join(RELEASES)}")
    if arguments.keep and arguments.keep.exists():
        parser.error(f"{arguments.keep} exists already")
    releases = [RELEASES[commit] for commit in arguments.commits or RELEASES]
    part = arguments.only or ("tests" if arguments.keyword else None)
    verdicts = {}
    packages = {}
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
        folder = Path(arguments.keep or temporary).resolve()
        for release in releases:
            commit = release.commit
            if part != "handlers":
                verdicts[commit] = check(release, folder / commit, arguments.keyword, arguments.processes)
            if part != "tests" and release.has_inbox:
                packages[commit] = extract_package(release, folder / f"{commit}-package")
        for commit, verdict in verdicts.items():
            print(f"{commit}: {verdict}")
        problems = compare_handlers(packages, folder) if packages else 0
    if not packages and not any(each.passed or each.accepted or each.unlisted for each in verdicts.values()):
        sys.exit("no test was run")
    return int(problems > 0 or any(verdict.unlisted or verdict.stale for verdict in verdicts.values()))


if __name__ == "__main__":
    sys.exit(main())
