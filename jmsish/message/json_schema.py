"""Read the core schema by which pydantic validates a type. The JSON encoder and decoder both follow it."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

from jmsish._util.extras import install_hint

Node = dict[str, Any]
"""One node of a core schema; see ``pydantic_core.core_schema``."""

Path = tuple[str | int, ...]
"""The keys and indexes that lead from a JSON object to one of its values."""

OBJECTS = ("model", "dataclass", "typed-dict")

# The keys under which a node holds the node that reads the same JSON value, and those that hold other nodes.
_WRAPPED = ("json_schema", "lax_schema", "schema")
_NESTED = ("items_schema", "keys_schema", "values_schema", "extras_schema", "arguments_schema", "choices", "steps")


class Field(NamedTuple):
    """A field of a model, dataclass or TypedDict."""

    name: str
    node: Node
    written: str
    """The key under which pydantic writes the field."""
    read: tuple[Path, ...]
    """The places where pydantic looks for the field, in order. They need not include ``written``."""

    @property
    def is_required(self) -> bool:
        return bool(self.node.get("required", True) and self.node["schema"]["type"] != "default")

    @property
    def is_misplaced(self) -> bool:
        """Whether pydantic writes the field where it does not read it."""
        return (self.written,) not in self.read

    @property
    def shortest_path(self) -> Path:
        return min(self.read, key=len)

    def can_be_renamed(self, fields: list[Field]) -> bool:
        """Return whether a decoder can tell the written key from those of the class's other fields, and move it."""
        is_taken = any(path[0] == self.written for each in fields for path in each.read)
        return not is_taken and all(isinstance(key, str) for key in self.shortest_path)


class UnresolvedAnnotation(TypeError):
    """The annotation of a field names something that is not defined at run time."""


class Schema:
    """A type's pydantic ``TypeAdapter`` and core schema.

    Raises:
        ImportError: pydantic is not installed.
        UnresolvedAnnotation: The type, or one within it, has a field whose annotation cannot be evaluated.
        TypeError: pydantic does not support the type. Its newer releases raise a ``RuntimeError``.
    """

    def __init__(self, target: Any) -> None:
        try:
            from pydantic import TypeAdapter
        except ImportError as error:
            raise ImportError(f"decoding JSON into a type requires pydantic 2: {install_hint('pydantic')}") from error
        try:
            self.adapter: TypeAdapter[Any] = TypeAdapter(target)
            self.adapter.rebuild()  # This completes a deferred schema, and raises for an undefined name.
        except NameError as error:
            raise UnresolvedAnnotation(
                f"cannot resolve the name {error.name!r} in the fields of {target!r}: define or import it at module "
                "level, outside TYPE_CHECKING"
            ) from error
        self.root: Node = dict(self.adapter.core_schema)
        self.definitions: dict[str, Node] = {}
        self._fields: dict[int, list[Field]] = {}
        self._add_definitions(self.root)

    def _add_definitions(self, node: Node) -> None:
        if "ref" in node:
            self.definitions[node["ref"]] = node
        for child in (*node.get("definitions", ()), *_children(node)):
            self._add_definitions(child)

    def nodes(self, start: Node, stop_at: tuple[str, ...] = ()) -> Iterator[Node]:
        """Yield every node that ``start`` leads to, once, without those of the types in ``stop_at`` and below them."""
        pending, seen = [start], set()
        while pending:
            node = pending.pop()
            if id(node) not in seen and node["type"] not in stop_at:
                seen.add(id(node))
                yield node
                pending += [self.definitions[node["schema_ref"]]] if "schema_ref" in node else _children(node)

    def unwrap(self, node: Node) -> Node:
        """Return the node that decides which JSON values ``node`` takes, skipping defaults, validators and the like."""
        while (inner := self.wrapped_by(node)) is not None:
            node = inner
        return node

    def wrapped_by(self, node: Node) -> Node | None:
        if "schema_ref" in node:
            return self.definitions[node["schema_ref"]]
        if node["type"] == "json" or (node["type"] in OBJECTS and not node.get("root_model")):
            return None
        return node["steps"][0] if "steps" in node else next((node[key] for key in _WRAPPED if key in node), None)

    def alternatives(self, node: Node) -> list[Node]:
        """Return the unwrapped members of a union, or else the unwrapped node alone."""
        node = self.unwrap(node)
        if "choices" not in node:
            return [node]
        return [each for choice in as_nodes(node["choices"]) for each in self.alternatives(choice)]

    def body_of(self, node: Node) -> Node:
        """Return the node that declares the fields of a node whose type is in ``OBJECTS``."""
        return node if node["type"] == "typed-dict" else self.unwrap(node["schema"])

    def fields(self, node: Node) -> list[Field]:
        """Return the fields of a node whose type is in ``OBJECTS``."""
        fields = self._fields.get(id(node))
        if fields is None:
            declared = self.body_of(node).get("fields", {})
            named = declared.items() if isinstance(declared, dict) else [(each["name"], each) for each in declared]
            fields = [_read_field(*each, node.get("config") or {}) for each in named]
            self._fields[id(node)] = fields
        return fields


def _read_field(name: str, node: Node, config: dict[str, Any]) -> Field:
    alias = node.get("validation_alias") if config.get("validate_by_alias", True) else None
    paths = [] if alias is None else [[alias]] if isinstance(alias, str) else alias
    if paths and not isinstance(paths[0], list):
        paths = [paths]
    if not paths or config.get("validate_by_name") or config.get("populate_by_name"):
        paths = [*paths, [name]]
    return Field(name, node, node.get("serialization_alias") or name, tuple(map(tuple, paths)))


def as_nodes(value: Any) -> list[Node]:
    """Return the nodes that are stored under one key of a node: one alone, a list, or a mapping by name or tag."""
    if isinstance(value, dict):
        value = [value] if isinstance(value.get("type"), str) else value.values()
    members = [each[0] if isinstance(each, tuple) else each for each in value or ()]  # a union may label its choices
    return [each if "type" in each else each["schema"] for each in members if isinstance(each, dict)]  # or a parameter


def _children(node: Node) -> list[Node]:
    return [child for key in (*_WRAPPED, *_NESTED, "fields") for child in as_nodes(node.get(key))]


def function_module(holder: Node) -> str | None:
    """Return the module that defines the function of a validator node or serializer, or None if it has no function."""
    function = holder.get("function")
    if function is None:
        return None
    if isinstance(function, dict):
        function = function["function"]
    return getattr(function.func if isinstance(function, partial) else function, "__module__", None) or "builtins"


def put_at(holder: Any, path: Path, value: Any) -> None:
    """Store a value in a JSON object, creating objects along ``path``. Raise ValueError if the place is not free."""
    for key in path[:-1]:
        holder = holder.setdefault(key, {}) if isinstance(holder, dict) else None
    if not isinstance(holder, dict) or path[-1] in holder or not all(isinstance(key, str) for key in path):
        raise ValueError(f"cannot write a field at {list(path)}, where it is read: set populate_by_name on its class")
    holder[path[-1]] = value
