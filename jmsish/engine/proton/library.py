"""Finds the C functions of the installed Proton, through the extension module of its Python package.

That module is not a public interface, and the backend depends on when Proton writes each frame, so only the release
series that the engine is tested with are accepted.
"""

from __future__ import annotations

import ctypes
from dataclasses import dataclass
from typing import cast

from jmsish._util.extras import PROTON_ADVICE

_REQUIREMENT = "the Proton engine needs python-qpid-proton 0.37 or 0.40"


def _find_exported(name: str) -> int:
    """Look up a symbol in the SWIG extension, and in the shared libraries that it links to."""
    import _cproton

    function = ctypes.CDLL(_cproton.__file__)[name]
    return cast(int, ctypes.cast(function, ctypes.c_void_p).value)


def _find_through_cffi(name: str) -> int:
    """Ask cffi for the address, because the Windows wheel exports none of Proton's symbols."""
    from cproton_ffi import ffi, lib

    return int(ffi.cast("uintptr_t", ffi.addressof(lib, name)))


_FINDERS = {(0, 37): _find_exported, (0, 40): _find_through_cffi}


@dataclass(frozen=True, slots=True)
class Library:
    """An installation of Proton, of a supported major and minor version."""

    version: tuple[int, int]

    def find(self, name: str) -> int:
        """Return the address of a C function. Raise ImportError if this build does not provide it."""
        try:
            return _FINDERS[self.version](name)
        except (ImportError, AttributeError, OSError) as error:
            raise ImportError(
                f"the Proton engine cannot find {name} in this build of python-qpid-proton ({error}); {PROTON_ADVICE}"
            ) from error


def load_library() -> Library:
    """Import Proton. Raise ImportError if it is missing, or if its version is not supported."""
    try:
        import proton
    except ImportError as error:
        raise ImportError(f"{_REQUIREMENT}, which cannot be imported ({error}); {PROTON_ADVICE}") from error
    version = tuple(getattr(proton, "VERSION", ()))
    if version[:2] not in _FINDERS:
        found = ".".join(map(str, version)) or "an unknown version"
        raise ImportError(f"{_REQUIREMENT}, but {found} is installed; {PROTON_ADVICE}")
    return Library((version[0], version[1]))
