"""Messages between the driver and its agents, sent over the control bus. Pure.

::

    agent → job     LinkCheck; Greeting; StdoutData, StderrData and Running, as they occur; Exit
    job   → agent   LinkCheck; Start; Input; EndOfInput; Kill
"""

from __future__ import annotations

import platform
from typing import Final, TypeAlias, TypeVar

import msgspec

import laminar
from laminar.errors import ProtocolError

PIECE_BYTES: Final = 64 * 1024
"""The maximum size of a chunk of a process's input or output in one message."""


class LinkCheck(msgspec.Struct, frozen=True, tag="LinkCheck"):
    """Echoed by the driver, to prove that full-size packets pass in both directions."""

    padding: bytes = bytes(16 * 1024)


class Greeting(msgspec.Struct, frozen=True, tag="Greeting"):
    """Registers an agent that is ready to start a process."""

    host: str
    """The name of the agent's machine."""
    version: str = laminar.__version__
    python: str = ".".join(platform.python_version_tuple()[:2])
    """Must match the driver's: functions are sent as version-specific bytecode."""
    protocol: int = 1
    """See ``WORKER_PROTOCOL``. Agents of release 0.1.0 do not send it."""
    address: str = ""
    """The IP address at which the agent's workers listen."""


class Start(msgspec.Struct, frozen=True, tag="Start"):
    """Run ``python -m module``."""

    module: str
    arguments: tuple[str, ...]
    folder: str
    """The working directory, if it exists on the agent's machine."""
    variables: dict[str, str]
    """Additional environment variables."""


class Input(msgspec.Struct, frozen=True, tag="Input"):
    """Data for the process's standard input."""

    data: bytes


class EndOfInput(msgspec.Struct, frozen=True, tag="EndOfInput"):
    """Close the process's standard input."""


class Kill(msgspec.Struct, frozen=True, tag="Kill"):
    """Kill the process."""


class Started(msgspec.Struct, frozen=True, tag="Started"):
    """The process has started."""

    pid: int


class Running(msgspec.Struct, frozen=True, tag="Running"):
    """The process has written nothing for a while, but it is not stopped."""


class StdoutData(msgspec.Struct, frozen=True, tag="Output"):
    """Data from the process's standard output."""

    data: bytes


class StderrData(msgspec.Struct, frozen=True, tag="Complaint"):
    """Data from the process's standard error."""

    data: bytes


class Exit(msgspec.Struct, frozen=True, tag="Exit"):
    """The process has exited; all its output precedes this message."""

    code: int
    why: str = ""
    """The reason, if the process failed to start."""


Order: TypeAlias = LinkCheck | Start | Input | EndOfInput | Kill
Event: TypeAlias = LinkCheck | Greeting | Started | Running | StdoutData | StderrData | Exit

_T = TypeVar("_T")
_ORDERS: Final[msgspec.msgpack.Decoder[Order]] = msgspec.msgpack.Decoder(Order)
_EVENTS: Final[msgspec.msgpack.Decoder[Event]] = msgspec.msgpack.Decoder(Event)


def encode(message: Order | Event) -> bytes:
    """Serialize a message as MessagePack."""
    return msgspec.msgpack.encode(message)


def decode_order(payload: bytes) -> Order:
    """Decode a message from the driver. Raises :class:`~laminar.errors.ProtocolError`."""
    return _decode(_ORDERS, payload)


def decode_event(payload: bytes) -> Event:
    """Decode a message from an agent. Raises :class:`~laminar.errors.ProtocolError`."""
    return _decode(_EVENTS, payload)


def _decode(decoder: msgspec.msgpack.Decoder[_T], payload: bytes) -> _T:
    try:
        return decoder.decode(payload)
    except msgspec.MsgspecError as error:
        raise ProtocolError("worker", f"malformed message: {error}") from error
