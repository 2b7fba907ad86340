"""Interrupts and probes the connections of a blocking client library, from another thread."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress


@contextmanager
def interrupting(descriptor: int) -> Iterator[Callable[[], None]]:
    """A function that breaks the connection with this descriptor. After the block, it does not."""
    # A duplicate, because the library may close its descriptor, and the number may then be reused.
    with socket.socket(fileno=os.dup(descriptor)) as duplicate:

        def interrupt() -> None:
            with suppress(OSError):  # the connection has ended meanwhile
                duplicate.shutdown(socket.SHUT_RDWR)

        yield interrupt


def check_reachable(host: str, port: int, timeout_s: float) -> None:
    """Raise ``OSError`` unless the address accepts a TCP connection. Blocks."""
    socket.create_connection((host, port), timeout_s).close()
