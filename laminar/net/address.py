"""Addresses as text: ``host:port``, or ``shard@host:port`` where several processes share a port."""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache
from typing import Final

from laminar.errors import ConfigError

SHARD_MAX: Final = 0xFFFF


def parse_addr(addr: str) -> tuple[str, int]:
    """Split ``host:port`` (``[::1]:80`` for IPv6); :func:`shard_of` parses a shard prefix.

    Raises :class:`~laminar.errors.ConfigError` when it is not of that form.
    """
    if not isinstance(addr, str):
        raise ConfigError(f"an address must be a string like '127.0.0.1:4000', got {addr!r}")
    shard, at, rest = addr.rpartition("@")
    if at and (not shard.isascii() or not shard.isdigit() or int(shard) > SHARD_MAX):
        raise ConfigError(f"expected a shard number before @, and no credentials, in '…@{rest}'")
    host, colon, port = rest.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ConfigError(f"an IPv6 address needs brackets, like [::1]:4000, got {addr!r}")
    if not colon or not host or not port.isascii() or not port.isdigit() or int(port) > 65535:
        raise ConfigError(f"an address must have the form 127.0.0.1:4000, got {addr!r}")
    return host, int(port)


def listen_addrs(listen: str) -> list[str]:
    """The addresses to try for ``listen``: itself, or one per port of ``host:9000-9100``.

    Raises :class:`~laminar.errors.ConfigError` when it has neither form.
    """
    host, _, ports = str(listen).rpartition(":")
    if not host or "-" not in ports:
        parse_addr(listen)
        return [listen]
    addrs = [f"{host}:{port}" for port in parse_ports(ports)]
    parse_addr(addrs[0])
    return addrs


def parse_ports(text: str) -> range:
    """The ports of ``9000-9100``, both ends included, or of a single ``9000``.

    Raises :class:`~laminar.errors.ConfigError` for anything else.
    """
    found = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    first, last = (int(found[1]), int(found[2] or found[1])) if found else (0, 0)
    if not 1 <= first <= last <= 65535:
        raise ConfigError(f"expected ports from 1 to 65535 like 9000-9100, got {text!r}")
    return range(first, last + 1)


def shard_of(addr: str) -> int:
    """The shard number in a valid ``addr``; 0 if it has none."""
    return int(addr.rpartition("@")[0] or 0)


def shard_addr(shard: int, addr: str) -> str:
    """The address of one of the processes that share the port at ``addr``."""
    return f"{shard}@{addr}" if shard else addr


def format_addr(host: str, port: int) -> str:
    """The inverse of :func:`parse_addr`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@lru_cache(maxsize=4096)
def ip_of(addr: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """The IP address in ``host:port``; ``None`` for a DNS name or an invalid address."""
    try:
        return ipaddress.ip_address(parse_addr(addr)[0])
    except ValueError:
        return None


def ip_version(addr: str) -> int | None:
    """The IP version (4 or 6) of a numeric ``host:port``; ``None`` for anything else."""
    ip = ip_of(addr)
    return None if ip is None else ip.version


def reaches_beyond_loopback(addr: str) -> bool:
    """Whether other machines can connect to the bound address ``addr``.

    A host that is not an IP address does not belong to the system's network.
    """
    ip = _listen_ip(addr)
    return ip is not None and not (getattr(ip, "ipv4_mapped", None) or ip).is_loopback


def is_unspecified(addr: str) -> bool:
    """Whether ``addr`` is a wildcard address, such as ``0.0.0.0:4000``.

    Peers cannot connect to such an address.
    """
    ip = _listen_ip(addr)
    return ip is not None and ip.is_unspecified


def _listen_ip(addr: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Like :func:`ip_of`, also for a range of ports."""
    return ip_of(re.sub(r"(:[0-9]+)-[0-9]+$", r"\1", addr))
