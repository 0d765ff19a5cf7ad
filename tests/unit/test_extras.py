"""Install hints agree with the package metadata."""

import tomllib
from pathlib import Path

from jmsish._util.extras import REQUIREMENTS, install_hint

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text("utf-8"))["project"]
DEVELOPMENT_EXTRAS = {"apps", "dev", "docs", "peers", "runtimes", "test"}


def test_each_extra_for_users_has_its_declared_requirement():
    declared = {name: each for name, each in PROJECT["optional-dependencies"].items() if name not in DEVELOPMENT_EXTRAS}
    assert {name: [requirement] for name, requirement in REQUIREMENTS.items()} == declared


def test_a_hint_names_the_dependency_and_is_quoted_for_the_shell():
    assert install_hint("proton") == 'pip install "python-qpid-proton>=0.40,<0.41"'
