"""The framing of messages between a driver and its workers, for every kind of job.

::

    standard input    a line of network settings, then one frame per command: size, newline, payload
    standard output   reports, one per line

The directions differ because the driver receives output in arbitrary chunks, and splits it with the
same code as a worker's log. A worker can block, so it reads a large command without escaping. The
first line keeps its form in every release, which lets a worker detect a driver of another version.

Each job encodes its own payloads: pickles where they carry the user's code, and otherwise JSON.
"""

from __future__ import annotations

import os
import sys
import threading
from contextlib import suppress
from typing import BinaryIO, NoReturn

from laminar.hosting.links.network import WorkerNetwork
from laminar.support.forks import open_private


def encode_frame(payload: bytes) -> bytes:
    """Frame one command for a worker's standard input."""
    return b"%d\n%b" % (len(payload), payload)


def read_frame(source: BinaryIO) -> bytes | None:
    """Return the next payload, or None if ``source`` ends before the frame does."""
    size_line = source.readline()
    if not size_line.endswith(b"\n"):
        return None
    size = int(size_line)
    payload = source.read(size)
    return payload if len(payload) == size else None


class DriverPipes:
    """A worker's end of the pipes to its driver. Create it before anything reads standard input.

    It takes both standard streams away from the user's code. Otherwise a ``breakpoint()`` or a
    subprocess could consume commands, and a ``print`` could corrupt a report.
    """

    def __init__(self) -> None:
        self.commands: BinaryIO = open_private(lambda: os.fdopen(os.dup(0), "rb"))
        self._reports = open_private(lambda: os.fdopen(os.dup(1), "wb"))
        self._send_lock = threading.Lock()
        with open(os.devnull, "rb") as empty:
            os.dup2(empty.fileno(), 0)
        os.dup2(2, 1)

    def read_network(self) -> WorkerNetwork:
        """Read the settings that precede the commands; exits if the driver is gone."""
        return WorkerNetwork.read(self.commands) or exit_now(0)

    def receive(self) -> bytes:
        """Wait for the payload of the next command; exits if the driver is gone."""
        payload = read_frame(self.commands)
        if payload is None:
            exit_now(0)
        return payload

    def send(self, line: bytes) -> None:
        """Send a report that ends with its only newline. Thread-safe.

        Raises ``BrokenPipeError`` if the driver is gone.
        """
        with self._send_lock:
            self._reports.write(line)
            self._reports.flush()


def exit_now(code: int) -> NoReturn:
    """End the worker process without waiting for its threads."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):  # the driver is gone, or user code has closed it
            stream.flush()
    os._exit(code)
