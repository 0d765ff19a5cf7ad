"""Proton's C functions, called without releasing the GIL. ``link_send`` is ``pn_link_send``, and so on.

Proton's own cffi binding releases the GIL around every call. If another thread is busy, each call then waits for a
thread switch, and throughput collapses. None of these functions blocks, so they are called through
``ctypes.PYFUNCTYPE``, which keeps the GIL. Addresses and signatures come from the cffi module, because the Windows
build exports no symbols. That module is not a public interface, so only one Proton release series is accepted.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from typing import Any, NewType

from jmsish._util.extras import install_hint

_INSTALL = f"install it with: {install_hint('proton')}"

try:
    import proton
except ImportError as error:
    raise ImportError(f"python-qpid-proton 0.40 is required but cannot be imported ({error}); {_INSTALL}") from error

if (_version := tuple(getattr(proton, "VERSION", ())))[:2] != (0, 40):
    _found = ".".join(map(str, _version)) or "an unknown version"
    raise ImportError(f"python-qpid-proton 0.40 is required, but {_found} is installed; {_INSTALL}")

from cproton_ffi import ffi, lib  # noqa: E402 - absent from older versions

Pointer = NewType("Pointer", int)
"""A C address. A function that returns NULL gives a false value."""

REMOTE_ACTIVE: int = lib.PN_REMOTE_ACTIVE


class Tag(ctypes.Structure):
    """A ``pn_delivery_tag_t``."""

    _fields_ = (("size", ctypes.c_size_t), ("start", ctypes.c_char_p))


def _ctype(cffi_type: Any) -> Any:
    if cffi_type.kind in ("primitive", "enum"):
        return {1: ctypes.c_uint8, 2: ctypes.c_uint16, 4: ctypes.c_int32, 8: ctypes.c_int64}[ffi.sizeof(cffi_type)]
    return {"void": None, "pointer": ctypes.c_void_p, "struct": Tag}[cffi_type.kind]


def _argument_ctype(cffi_type: Any) -> Any:
    """Pass a pointer-sized integer as a pointer, which ctypes converts in half the time."""
    if cffi_type.kind == "primitive" and ffi.sizeof(cffi_type) == ffi.sizeof("void *"):
        return ctypes.c_void_p
    return _ctype(cffi_type)


def _bind(name: str) -> Callable[..., Any]:
    function = ffi.addressof(lib, "pn_" + name)
    signature = ffi.typeof(function)
    prototype = ctypes.PYFUNCTYPE(_ctype(signature.result), *map(_argument_ctype, signature.args))
    return prototype(int(ffi.cast("uintptr_t", function)))


condition_clear: Callable[[Pointer], None] = _bind("condition_clear")
condition_get_description: Callable[[Pointer], Pointer] = _bind("condition_get_description")
condition_get_name: Callable[[Pointer], Pointer] = _bind("condition_get_name")
condition_info: Callable[[Pointer], Pointer] = _bind("condition_info")
condition_set_description: Callable[[Pointer, bytes], object] = _bind("condition_set_description")
condition_set_name: Callable[[Pointer, bytes], object] = _bind("condition_set_name")
connection: Callable[[], Pointer] = _bind("connection")
connection_close: Callable[[Pointer], None] = _bind("connection_close")
connection_condition: Callable[[Pointer], Pointer] = _bind("connection_condition")
connection_desired_capabilities: Callable[[Pointer], Pointer] = _bind("connection_desired_capabilities")
connection_offered_capabilities: Callable[[Pointer], Pointer] = _bind("connection_offered_capabilities")
connection_open: Callable[[Pointer], None] = _bind("connection_open")
connection_properties: Callable[[Pointer], Pointer] = _bind("connection_properties")
connection_release: Callable[[Pointer], None] = _bind("connection_release")
connection_set_container: Callable[[Pointer, bytes], object] = _bind("connection_set_container")
connection_set_hostname: Callable[[Pointer, bytes], object] = _bind("connection_set_hostname")
data_clear: Callable[[Pointer], None] = _bind("data_clear")
data_decode: Callable[[Pointer, bytes | Pointer, int], int] = _bind("data_decode")
decref: Callable[[Pointer], int] = _bind("decref")
delivery: Callable[[Pointer, Tag], Pointer] = _bind("delivery")
delivery_abort: Callable[[Pointer], None] = _bind("delivery_abort")
delivery_local: Callable[[Pointer], Pointer] = _bind("delivery_local")
delivery_settle: Callable[[Pointer], None] = _bind("delivery_settle")
delivery_update: Callable[[Pointer, int], object] = _bind("delivery_update")
disposition_annotations: Callable[[Pointer], Pointer] = _bind("disposition_annotations")
disposition_condition: Callable[[Pointer], Pointer] = _bind("disposition_condition")
disposition_data: Callable[[Pointer], Pointer] = _bind("disposition_data")
disposition_set_failed: Callable[[Pointer, int], object] = _bind("disposition_set_failed")
disposition_set_section_number: Callable[[Pointer, int], object] = _bind("disposition_set_section_number")
disposition_set_section_offset: Callable[[Pointer, int], object] = _bind("disposition_set_section_offset")
disposition_set_undeliverable: Callable[[Pointer, int], object] = _bind("disposition_set_undeliverable")
link_advance: Callable[[Pointer], int] = _bind("link_advance")
link_close: Callable[[Pointer], None] = _bind("link_close")
link_condition: Callable[[Pointer], Pointer] = _bind("link_condition")
link_credit: Callable[[Pointer], int] = _bind("link_credit")
link_current: Callable[[Pointer], Pointer] = _bind("link_current")
link_detach: Callable[[Pointer], None] = _bind("link_detach")
link_drained: Callable[[Pointer], int] = _bind("link_drained")
link_flow: Callable[[Pointer, int], object] = _bind("link_flow")
link_free: Callable[[Pointer], None] = _bind("link_free")
link_open: Callable[[Pointer], None] = _bind("link_open")
link_properties: Callable[[Pointer], Pointer] = _bind("link_properties")
link_queued: Callable[[Pointer], int] = _bind("link_queued")
link_recv: Callable[[Pointer, Pointer, int], int] = _bind("link_recv")
link_send: Callable[[Pointer, bytes | Pointer, int], int] = _bind("link_send")
link_set_drain: Callable[[Pointer, int], object] = _bind("link_set_drain")
link_set_max_message_size: Callable[[Pointer, int], object] = _bind("link_set_max_message_size")
link_set_rcv_settle_mode: Callable[[Pointer, int], object] = _bind("link_set_rcv_settle_mode")
link_set_snd_settle_mode: Callable[[Pointer, int], object] = _bind("link_set_snd_settle_mode")
link_source: Callable[[Pointer], Pointer] = _bind("link_source")
link_state: Callable[[Pointer], int] = _bind("link_state")
link_target: Callable[[Pointer], Pointer] = _bind("link_target")
link_unsettled: Callable[[Pointer], int] = _bind("link_unsettled")
receiver: Callable[[Pointer, bytes], Pointer] = _bind("receiver")
sender: Callable[[Pointer, bytes], Pointer] = _bind("sender")
session: Callable[[Pointer], Pointer] = _bind("session")
session_close: Callable[[Pointer], None] = _bind("session_close")
session_condition: Callable[[Pointer], Pointer] = _bind("session_condition")
session_free: Callable[[Pointer], None] = _bind("session_free")
session_head: Callable[[Pointer, int], Pointer] = _bind("session_head")
session_next: Callable[[Pointer, int], Pointer] = _bind("session_next")
session_open: Callable[[Pointer], None] = _bind("session_open")
session_set_incoming_capacity: Callable[[Pointer, int], object] = _bind("session_set_incoming_capacity")
terminus_capabilities: Callable[[Pointer], Pointer] = _bind("terminus_capabilities")
terminus_filter: Callable[[Pointer], Pointer] = _bind("terminus_filter")
terminus_outcomes: Callable[[Pointer], Pointer] = _bind("terminus_outcomes")
terminus_properties: Callable[[Pointer], Pointer] = _bind("terminus_properties")
terminus_set_address: Callable[[Pointer, bytes], object] = _bind("terminus_set_address")
terminus_set_distribution_mode: Callable[[Pointer, int], object] = _bind("terminus_set_distribution_mode")
terminus_set_durability: Callable[[Pointer, int], object] = _bind("terminus_set_durability")
terminus_set_dynamic: Callable[[Pointer, int], object] = _bind("terminus_set_dynamic")
terminus_set_expiry_policy: Callable[[Pointer, int], object] = _bind("terminus_set_expiry_policy")
terminus_set_timeout: Callable[[Pointer, int], object] = _bind("terminus_set_timeout")
terminus_set_type: Callable[[Pointer, int], object] = _bind("terminus_set_type")
transport: Callable[[], Pointer] = _bind("transport")
transport_bind: Callable[[Pointer, Pointer], int] = _bind("transport_bind")
transport_capacity: Callable[[Pointer], int] = _bind("transport_capacity")
transport_condition: Callable[[Pointer], Pointer] = _bind("transport_condition")
transport_peek: Callable[[Pointer, Pointer, int], int] = _bind("transport_peek")
transport_pop: Callable[[Pointer, int], object] = _bind("transport_pop")
transport_push: Callable[[Pointer, bytes | Pointer, int], int] = _bind("transport_push")
transport_set_channel_max: Callable[[Pointer, int], object] = _bind("transport_set_channel_max")
transport_set_max_frame: Callable[[Pointer, int], object] = _bind("transport_set_max_frame")
transport_unbind: Callable[[Pointer], int] = _bind("transport_unbind")
