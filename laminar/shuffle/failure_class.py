"""The error class of a failed shuffle: the same whichever node or call notices the cause. Pure."""

from __future__ import annotations

import re
from typing import Final

from laminar.errors import (
    ChannelClosedError,
    FanOutError,
    PartitionerMismatchError,
    PeerLostError,
    RemoteError,
    SchemaError,
    UnknownPeerError,
)


class PeerMissingError(PeerLostError, UnknownPeerError):
    """A node of the shuffle has no address, as after it has left the cluster."""


class PeerPartitionerMismatchError(ChannelClosedError, PartitionerMismatchError):
    """A peer found first that the partitioners differ."""


class PeerSchemaError(ChannelClosedError, SchemaError):
    """A peer found first that the schemas differ."""


_QUOTED: Final = re.compile(r": (?:Peer)?(PartitionerMismatch|Schema)Error: ")


def classified(error: BaseException) -> BaseException:
    """``error``, or an equivalent that also has the class of its cause."""
    found: RemoteError
    if isinstance(error, FanOutError):
        causes = map(classified, error.failures.values())
        return next((cause for cause in causes if isinstance(cause, ValueError)), error)
    if type(error) is UnknownPeerError:
        found = PeerMissingError(f"a node of the shuffle has left, or has not joined: {error}")
    elif type(error) is ChannelClosedError and (quoted := _QUOTED.search(str(error))):
        kind = PeerSchemaError if quoted[1] == "Schema" else PeerPartitionerMismatchError
        found = kind(str(error), peer=error.peer)
    else:
        return error
    found.__cause__ = error
    return found
