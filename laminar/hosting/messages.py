"""What a job's process and the agents of its workers tell each other over the control bus. Pure.

::

    agent → job     Greeting; Output and Complaint, as its process writes them; Exit
    job   → agent   Start; Input; EndOfInput; Kill
"""

from __future__ import annotations

import platform
from typing import Any, Final, TypeAlias

import msgspec

import laminar
from laminar.errors import ProtocolError

PIECE_BYTES: Final = 64 * 1024
"""Of what a process reads and writes, so much travels at a time."""


class Greeting(msgspec.Struct, frozen=True, tag=True):
    """An agent has come, and can start a process."""

    host: str
    """The name of its machine."""
    version: str = laminar.__version__
    python: str = ".".join(platform.python_version_tuple()[:2])
    """Functions are sent as code of one version."""
    protocol: int = 1
    """See ``WORKER_PROTOCOL``. Agents of release 0.1.0 do not send it."""


class Start(msgspec.Struct, frozen=True, tag=True):
    """Run ``python -m module``."""

    module: str
    arguments: tuple[str, ...]
    folder: str
    """Where relative paths begin, if that machine has it."""


class Input(msgspec.Struct, frozen=True, tag=True):
    """For the standard input of the process."""

    data: bytes


class EndOfInput(msgspec.Struct, frozen=True, tag=True):
    """Nothing more follows there."""


class Kill(msgspec.Struct, frozen=True, tag=True):
    """End the process at once."""


class Started(msgspec.Struct, frozen=True, tag=True):
    """The process runs."""

    pid: int


class Output(msgspec.Struct, frozen=True, tag=True):
    """From its standard output."""

    data: bytes


class Complaint(msgspec.Struct, frozen=True, tag=True):
    """From its standard error."""

    data: bytes


class Exit(msgspec.Struct, frozen=True, tag=True):
    """It has ended, and all that it wrote was told before."""

    code: int
    why: str = ""
    """If it could not even start."""


Order: TypeAlias = Start | Input | EndOfInput | Kill
Event: TypeAlias = Greeting | Started | Output | Complaint | Exit

_ORDERS: Final = msgspec.msgpack.Decoder(Order)
_EVENTS: Final = msgspec.msgpack.Decoder(Event)


def encode(message: Order | Event) -> bytes:
    """As it travels."""
    return msgspec.msgpack.encode(message)


def decode_order(payload: bytes) -> Order:
    """What the job's process says. Raises :class:`~laminar.errors.ProtocolError`."""
    order: Order = _decode(_ORDERS, payload)
    return order


def decode_event(payload: bytes) -> Event:
    """What an agent says. Raises :class:`~laminar.errors.ProtocolError`."""
    event: Event = _decode(_EVENTS, payload)
    return event


def _decode(decoder: msgspec.msgpack.Decoder[Any], payload: bytes) -> Any:
    try:
        return decoder.decode(payload)
    except msgspec.MsgspecError as error:
        raise ProtocolError("worker", f"malformed message: {error}") from error
