"""The addresses of this host."""

from __future__ import annotations

import ctypes
import ipaddress
import os
import socket
import sys
from collections.abc import Iterator

from laminar.errors import ConfigError
from laminar.net.address import (
    format_addr,
    ip_of,
    listen_addrs,
    parse_addr,
    reaches_beyond_loopback,
)
from laminar.net.udp import UdpNetwork


class _InterfaceAddress(ctypes.Structure):
    """The start of ``struct ifaddrs``, which Linux and macOS have in common."""

    _fields_ = (
        ("next", ctypes.c_void_p),
        ("name", ctypes.c_char_p),
        ("flags", ctypes.c_uint),
        ("sockaddr", ctypes.c_void_p),
    )


def interface_hosts(name: str) -> list[str]:
    """The IP addresses of the interface ``name``, IPv4 first, without link-local IPv6 ones.

    Raises :class:`~laminar.errors.ConfigError`, which lists the interfaces, if it has none.
    """
    found: dict[str, list[str]] = {}
    for interface, ip in sorted(_addresses(), key=lambda pair: pair[1].version):
        if ip.version == 4 or not ip.is_link_local:
            found.setdefault(interface, []).append(str(ip))
    if name not in found:
        known = ", ".join(
            f"{known_name} ({', '.join(ips)})" for known_name, ips in sorted(found.items())
        )
        raise ConfigError(
            f"{socket.gethostname()} has no network interface {name!r} with an IP address; "
            f"it has {known or 'none'}"
        )
    return found[name]


def _addresses() -> Iterator[tuple[str, ipaddress.IPv4Address | ipaddress.IPv6Address]]:
    libc, first = ctypes.CDLL(None, use_errno=True), ctypes.c_void_p()
    if libc.getifaddrs(ctypes.byref(first)) != 0:
        raise ConfigError(f"cannot list the network interfaces: {os.strerror(ctypes.get_errno())}")
    try:
        pointer = first.value
        while pointer:
            entry = _InterfaceAddress.from_address(pointer)
            pointer = entry.next
            if not entry.sockaddr:
                continue
            head = ctypes.string_at(entry.sockaddr, 2)  # BSD has a length before the family
            family = int.from_bytes(head, sys.byteorder) if sys.platform == "linux" else head[1]
            name = os.fsdecode(entry.name)
            if family == socket.AF_INET:
                yield name, ipaddress.IPv4Address(ctypes.string_at(entry.sockaddr + 4, 4))
            elif family == socket.AF_INET6:
                yield name, ipaddress.IPv6Address(ctypes.string_at(entry.sockaddr + 8, 16))
    finally:
        libc.freeifaddrs(first)


async def resolves_to_loopback(addr: str) -> bool:
    """Whether all addresses of ``addr`` (``host:port``) are loopback ones.

    Raises :class:`~laminar.errors.StreamBrokenError` if the name does not resolve.
    """
    found = await UdpNetwork().resolve(format_addr(*parse_addr(listen_addrs(addr)[0])))
    return not any(map(reaches_beyond_loopback, found))


def source_host(addr: str) -> str:
    """The local IP address of the route to the numeric ``addr``; empty if there is none."""
    ip = ip_of(addr)
    if ip is None:
        return ""
    family = socket.AF_INET if ip.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect(parse_addr(addr))  # selects a route, and sends nothing
            return str(sock.getsockname()[0])
    except OSError:
        return ""
