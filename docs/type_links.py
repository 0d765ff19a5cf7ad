"""A Sphinx extension that links the type names in the API reference, without fetching inventories."""

import builtins
import re
import sys
from pathlib import Path

from docutils import nodes
from sphinx.addnodes import desc_signature, pending_xref
from sphinx.util import logging
from sphinx.util.nodes import make_refnode

API = "reference/api/"
INDEX = Path(__file__).parent / API / "index.md"
TYPE_NAMES = set(re.findall(r"`(\w+)`", "".join(re.findall(r"^\| [^|]+", INDEX.read_text("utf-8"), re.MULTILINE))))
"""The names in the first column of the table on the API index page."""
FOREIGN_NAMES = {f"{API}outbox": {"Connection", "Session"}}
"""Names that, on these pages, belong to another library."""
LINKED_NAME = re.compile(r"(jmsish\.[\w.]*)?([A-Z]\w*[a-z]\w*|connect)")


def prepare_references(app, doctree):
    """Unlink builtins, which Sphinx would link to attributes of the same name, and link class names in running text."""
    unlinked = {*dir(builtins), *FOREIGN_NAMES.get(app.env.docname, ())}
    for node in list(doctree.findall(pending_xref)):
        if node.get("refdomain") == "py" and node["reftarget"] in unlinked:
            node.replace_self(node.children)
    if not app.env.docname.startswith(API) or app.env.docname == f"{API}index":
        return
    for node in list(doctree.findall(nodes.literal)):
        name = node.astext()
        is_text = not isinstance(node.parent, pending_xref | nodes.reference | desc_signature)
        if is_text and LINKED_NAME.fullmatch(name) and name not in unlinked:
            attributes = {"refdomain": "py", "reftype": "obj", "reftarget": name, "refdoc": app.env.docname}
            node.replace_self(pending_xref("", node.deepcopy(), **attributes))


def resolve_reference(app, env, node, content):
    """Link a name that Sphinx could not resolve, and warn about a jmsish type that has no description."""
    if node.get("refdomain") != "py":
        return None
    target, page = node["reftarget"], node.get("refdoc", env.docname)
    module, _, name = target.rpartition(".")
    package = module.partition(".")[0]
    if name == "Unpack":
        module = package = "typing"
    if package in sys.stdlib_module_names or package == "typing_extensions":
        module = module.replace("_extensions", "").partition("._")[0]
        return nodes.reference(
            "", "", content, refuri=f"https://docs.python.org/3/library/{module}.html#{module}.{name}"
        )
    if package in ("", "jmsish") and name in TYPE_NAMES:
        return make_refnode(app.builder, page, f"{API}index", "type-names", content)
    if package != "jmsish" and package[:1].islower():
        return None  # another library's name
    if found := find_object(env, name if package == "jmsish" else target, page):
        return make_refnode(app.builder, page, found.docname, found.node_id, content)
    if package == "jmsish" and node["reftype"] == "class" and not name.startswith("_"):
        logging.getLogger(__name__).warning("%s is not in the API reference", target, location=node)
    return None


def find_object(env, name, page):
    """Find a documented object by the end of its path. Prefer the same page, and then the shortest path."""
    objects = env.domains["py"].objects
    kinds = ("class", "exception", "function", "data") if "." not in name else ("method", "attribute", "property")
    paths = [path for path, entry in objects.items() if path.endswith(f".{name}") and entry.objtype in kinds]
    return objects[min(paths, key=lambda path: (objects[path].docname != page, path.count(".")))] if paths else None


def setup(app):
    app.connect("doctree-read", prepare_references)
    app.connect("missing-reference", resolve_reference)
    return {"parallel_read_safe": True}
