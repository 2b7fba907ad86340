"""The addresses of this host."""

from __future__ import annotations

import ipaddress
import socket

from laminar.errors import ConfigError
from laminar.net.address import (
    format_addr,
    ip_of,
    listen_addrs,
    parse_addr,
    reaches_beyond_loopback,
)
from laminar.net.udp import UdpNetwork


def interface_hosts(name: str) -> list[str]:
    """The IP addresses of the interface ``name``, IPv4 first, without link-local IPv6 ones.

    Raises :class:`~laminar.errors.ConfigError`, which lists the interfaces, if it has none.
    """
    import psutil  # every node imports this module, and few name an interface

    found: dict[str, list[str]] = {}
    for interface, addresses in psutil.net_if_addrs().items():
        ipv4 = [entry.address for entry in addresses if entry.family == socket.AF_INET]
        ipv6 = [entry.address for entry in addresses if entry.family == socket.AF_INET6]
        if hosts := ipv4 + [ip for ip in ipv6 if not ipaddress.ip_address(ip).is_link_local]:
            found[interface] = hosts
    if name not in found:
        known = ", ".join(
            f"{known_name} ({', '.join(ips)})" for known_name, ips in sorted(found.items())
        )
        raise ConfigError(
            f"{socket.gethostname()} has no network interface {name!r} with an IP address; "
            f"it has {known or 'none'}"
        )
    return found[name]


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
