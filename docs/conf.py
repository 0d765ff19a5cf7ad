"""Sphinx configuration. Build the manual with `tox -e docs`."""

import builtins
import io
import os
import re
import sys
from contextlib import redirect_stdout, suppress
from importlib.util import find_spec
from pathlib import Path

from sphinx.addnodes import pending_xref

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from jmsish.cli.main import build_parser  # noqa: E402

project = "jmsish"
author = "The jmsish developers"
copyright = "the jmsish developers"

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
myst_heading_anchors = 3
exclude_patterns = ["_build"]
default_role = "py:obj"

autodoc_default_options = {"members": True}
autodoc_member_order = "groupwise"
autodoc_mock_imports = [] if find_spec("proton") else ["proton", "jmsish.engine.proton"]
autodoc_typehints = "description"
autodoc_typehints_description_target = "documented_params"
autodoc_preserve_defaults = True
napoleon_use_ivar = True
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = "jmsish"
html_show_sphinx = False
html_static_path = ["_static"]
html_css_files = ["manual.css"]


def command_help(*command):
    with redirect_stdout(io.StringIO()) as output, suppress(SystemExit):
        build_parser().parse_args([*command, "--help"])
    return output.getvalue()


def insert_command_help(app, page, source):
    if page == "reference/cli":
        os.environ["COLUMNS"] = "100"
        commands = re.findall(r"^    (\w+) ", command_help(), re.MULTILINE)
        source[0] += "".join(f"\n### {name}\n\n```text\n{command_help(name)}```\n" for name in commands)


def unlink_builtins(app, doctree):
    """Keep Sphinx from linking a type such as bytes to an attribute of the same name."""
    for node in list(doctree.findall(pending_xref)):
        if node.get("refdomain") == "py" and hasattr(builtins, node["reftarget"]):
            node.replace_self(node.children)


def setup(app):
    app.connect("doctree-read", unlink_builtins)
    app.connect("source-read", insert_command_help)
