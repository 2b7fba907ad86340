"""The addresses of this host."""

from __future__ import annotations

import socket

from laminar.net.address import ip_of, parse_addr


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
