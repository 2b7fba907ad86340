"""Core value types shared by all layers."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntFlag
from typing import NewType
from urllib.parse import quote

from laminar.errors import ConfigError

NodeId = NewType("NodeId", str)
"""Name of a node, unique in its cluster: 1 to 128 printable ASCII characters, no spaces."""

Epoch = NewType("Epoch", int)
"""Generation of a job's assignment; grows when the set of nodes changes."""

CheckpointId = NewType("CheckpointId", int)
"""Identifies one checkpoint attempt; allocated once, never reused for a retry."""

Incarnation = NewType("Incarnation", int)
"""Identifies one run of a node. It increases on restart, even if the clock moved back."""

PROCESS_MODULUS = 1_000_003
"""A running process that raises its incarnation keeps the remainder of a division by this prime."""

NODE_ID_LENGTH_MAX = 128


def is_restart(earlier: int, later: int) -> bool:
    """Return whether the incarnation ``later`` belongs to a newer process than ``earlier``.

    One restart in a million is taken for a process that has raised its incarnation.
    """
    return later > earlier and (later - earlier) % PROCESS_MODULUS != 0


def node_id(text: str) -> NodeId:
    """Check ``text`` and return it as a :data:`NodeId`.

    Raises :class:`~laminar.errors.ConfigError` if it is empty, too long, or contains anything other
    than printable ASCII without spaces.
    """
    if not isinstance(text, str):
        raise ConfigError(f"a node id must be a string, not {type(text).__name__}: {text!r}")
    if not 1 <= len(text) <= NODE_ID_LENGTH_MAX:
        raise ConfigError(
            f"a node id must have 1 to {NODE_ID_LENGTH_MAX} characters, got {len(text)}"
        )
    if not (text.isascii() and text.isprintable()) or " " in text:
        raise ConfigError(f"a node id must be printable ASCII without spaces, got {text!r}")
    return NodeId(text)


def node_uri(cluster: str, node: str) -> str:
    """Return a node's certificate URI: ``laminar://<cluster>/<node>``, percent-encoded.

    All characters except letters, digits and ``-._~`` are encoded, so each name has exactly one
    URI.
    """
    return f"laminar://{quote(cluster, safe='')}/{quote(node, safe='')}"


class BarrierFlags(IntFlag):
    """Actions that a checkpoint barrier requests in addition to a snapshot."""

    NONE = 0
    SAVEPOINT = 1
    STOP = 2


@dataclass(frozen=True, slots=True)
class CheckpointBarrier:
    """Marks the boundary of a checkpoint in the data.

    ``checkpoint_id`` and ``epoch`` are unsigned 64-bit.
    """

    checkpoint_id: CheckpointId
    epoch: Epoch = Epoch(0)
    flags: BarrierFlags = BarrierFlags.NONE
