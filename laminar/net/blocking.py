"""Runs code that is written for an event loop in a thread that waits for the socket itself.

Passing bytes from the loop's thread to another costs more than receiving a few hundred KiB.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine
from typing import Any, cast

from laminar.net.stream import ByteStream
from laminar.net.tcp import DeadlineError, TcpStream
from laminar.net.tls import TlsStream


def run_blocking(
    stream: ByteStream,
    function: Callable[[], Coroutine[Any, Any, None]],
    timeout_s: float,
    *,
    fills: bool = False,
) -> bool:
    """Run ``function``, which awaits only ``stream``; return whether it ends within ``timeout_s``.

    The stream must be TCP, have completed any TLS handshake, and have no other user. After a
    timeout, it is as if the function were cancelled: a receive can be repeated, but a send cannot.
    ``fills`` promises that all bytes that it tries to receive will arrive.
    """
    tcp = _tcp_of(stream)
    try:
        tcp.block(time.monotonic() + timeout_s, fills=fills and tcp is stream)
        function().send(None)
    except StopIteration:
        return True
    except DeadlineError:
        return False
    finally:
        tcp.block(None)
    raise RuntimeError("a blocking call has waited for an event loop")


def close_blocking(stream: ByteStream) -> None:
    """Close a stream for which no task waits, in any thread."""
    _tcp_of(stream).block(0.0)
    stream.close()


def _tcp_of(stream: ByteStream) -> TcpStream:
    return cast("TcpStream", stream.inner if isinstance(stream, TlsStream) else stream)
