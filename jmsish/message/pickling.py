"""Pickled ObjectMessage bodies, loaded against an allowlist of classes.

Unpickling can run arbitrary code, so it never happens implicitly. A reference to any function, or to a class outside
the allowlist, is rejected before it is used.
"""

from __future__ import annotations

import io
from collections.abc import Iterable
from enum import EnumMeta
from typing import Any

from jmsish import _pickling
from jmsish.errors import MessageFormatError

_PROTOCOL = 4
"""Readable by Python 3.4 and later."""


def dump_pickle(value: Any) -> bytes:
    """Pickle a value, or raise MessageFormatError."""
    import pickle  # Imported lazily to keep `import jmsish` fast.

    try:
        return pickle.dumps(value, _PROTOCOL)
    except Exception as error:  # an object's own __reduce__ may raise anything
        raise MessageFormatError(f"a value of type {type(value).__name__} cannot be pickled: {error}") from error


def load_pickle(data: bytes, allow: Iterable[type]) -> Any:
    """Load a pickle that contains only built-in values and instances of the classes in ``allow``."""
    import pickle

    allowed = _index_classes(allow)

    def enum_member(cls: Any, name: Any) -> Any:
        """Replace ``getattr``, which Python 3.11.0 to 3.11.3 uses to pickle enum members, with a safe version."""
        if not (isinstance(cls, EnumMeta) and cls in allowed.values()):
            raise pickle.UnpicklingError("it refers to builtins.getattr, which is not among the classes allowed")
        return cls[name]

    def create_if_allowed(cls: Any) -> object:
        """Apply the allowlist to jmsish's own classes, whose pickles call ``_pickling.create`` with a class name."""
        instance = _pickling.create(cls)
        if type(instance) not in allowed.values():
            raise pickle.UnpicklingError(f"it refers to {cls}, which is not among the classes allowed")
        return instance

    class Unpickler(pickle.Unpickler):
        """Resolves names from the allowlist and never imports a module that the pickle names."""

        def find_class(self, module: str, name: str) -> Any:
            if (module, name) == ("builtins", "getattr"):
                return enum_member
            if (module, name) == (_pickling.__name__, "create"):
                return create_if_allowed
            cls = allowed.get((module, name))
            if cls is None:
                raise pickle.UnpicklingError(f"it refers to {module}.{name}, which is not among the classes allowed")
            return cls

    try:
        return Unpickler(io.BytesIO(data)).load()
    except Exception as error:  # An allowed class can raise anything when given the sender's data.
        raise MessageFormatError(f"the pickle cannot be read: {error}") from error


def _index_classes(allow: Iterable[type]) -> dict[tuple[str, str], type]:
    if isinstance(allow, type) or not isinstance(allow, Iterable):
        raise TypeError(f"allow must be a collection of classes, not {allow!r}")
    allowed = {}
    for cls in allow:
        if not isinstance(cls, type):
            raise TypeError(f"allow must contain only classes, not {cls!r}")
        allowed[cls.__module__, cls.__qualname__] = cls
    return allowed
