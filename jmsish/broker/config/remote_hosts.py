"""Parses the IP addresses of peers, and matches them against the ``remote_hosts`` of a user group."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

ANY_HOST: Final = "*"
LOCALHOST: Final = "localhost"
IN_PROCESS_HOST: Final = "127.0.0.1"
"""The host assigned to in-process (``vm://``) connections."""

Address = IPv4Address | IPv6Address
Range = tuple[int, int, int]
"""The IP version, then the first and last address as integers."""


@dataclass(frozen=True, slots=True)
class RemoteHosts:
    """The hosts from which a group may connect. The default allows none."""

    texts: tuple[str, ...] = ()
    ranges: tuple[Range, ...] = ()
    everywhere: bool = False

    @classmethod
    def read(cls, texts: Iterable[str]) -> RemoteHosts:
        """Parse ``remote_hosts`` entries; raise ValueError for an invalid one."""
        entries = tuple(texts)
        ranges = [ip_range for text in entries if text != ANY_HOST for ip_range in parse_ranges(text)]
        return cls(entries, tuple(ranges), ANY_HOST in entries)

    def __contains__(self, host: str) -> bool:
        """Return whether a host is allowed. A host that is not an IP address is allowed only by ``*``."""
        if self.everywhere:
            return True
        address = parse_ip(host)
        if address is None:
            return False
        version, number = address.version, int(address)
        return any(version == family and low <= number <= high for family, low, high in self.ranges)


def parse_ranges(text: str) -> list[Range]:
    """Parse an address, range, network or ``localhost``; raise ValueError if it is invalid."""
    if text.strip().lower() == LOCALHOST:
        return [*parse_ranges("127.0.0.0/8"), *parse_ranges("::1")]
    low, dash, high = (part.strip() for part in text.partition("-"))
    if dash:
        first, last = _require_address(low, text), _require_address(high, text)
        if first.version != last.version:
            raise ValueError(f"{text!r}: a range cannot mix IPv4 and IPv6")
        if int(first) > int(last):
            raise ValueError(f"{text!r}: a range must begin with the lower address")
        return [(first.version, int(first), int(last))]
    if "/" in low:
        try:
            network = ip_network(low)
        except ValueError as error:
            raise ValueError(f"{text!r} is not a valid network: {error}") from None
        # Treat an IPv4-mapped network (::ffff:10.0.0.0/104) as IPv4.
        lowest, highest = parse_ip(str(network[0])), parse_ip(str(network[-1]))
        assert lowest is not None and highest is not None
        if lowest.version == highest.version:
            return [(lowest.version, int(lowest), int(highest))]
        return [(network.version, int(network[0]), int(network[-1]))]
    address = _require_address(low, text)
    return [(address.version, int(address), int(address))]


def _require_address(text: str, entry: str) -> Address:
    address = parse_ip(text)
    if address is None:
        raise ValueError(
            f"{entry!r} is not a valid remote host: expected an address (10.0.0.1, ::1), a range "
            f"(10.0.0.1-10.0.0.9), a network (10.0.0.0/8), {LOCALHOST!r} or {ANY_HOST!r}"
        )
    return address


def parse_ip(host: str) -> Address | None:
    """Return the IP address, with IPv4-mapped addresses converted to IPv4, or None if it is not one."""
    try:
        address = ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return None
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address


def normalise_host(text: str) -> str:
    """Return the canonical form of an IP address or ``localhost``; raise ValueError for other names."""
    if text.strip().lower() == LOCALHOST:
        return IN_PROCESS_HOST
    address = parse_ip(text.strip())
    if address is None:
        raise ValueError(f"{text!r} is not an IP address (10.0.0.1, ::1) or {LOCALHOST!r}: names are not looked up")
    return str(address)


def is_loopback_host(host: str) -> bool:
    """Return whether the host is a loopback address or ``localhost``."""
    address = parse_ip(host)
    return host.lower() == LOCALHOST if address is None else address.is_loopback


def host_of(peer: str) -> str:
    """Return the host part of ``host:port``. In-process peers count as loopback."""
    if peer.startswith("vm://") or not peer:
        return IN_PROCESS_HOST
    host = peer if peer.endswith("]") or ":" not in peer else peer.rpartition(":")[0]
    address = parse_ip(host)
    return host if address is None else str(address)
