"""Ranges of ports for tests."""

from laminar.net.address import parse_addr
from tests.wiring import free_addr


def free_range(count: int) -> list[int]:
    """Consecutive ports that no other process uses."""
    while True:
        ports = [parse_addr(free_addr())[1] for _ in range(count)]
        if ports == list(range(ports[0], ports[0] + count)):
            return ports
