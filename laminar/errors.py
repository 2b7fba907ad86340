"""The exception hierarchy, grouped by cause.

::

    LaminarError
    ├── LocalError                 the caller: fix the call or the configuration
    │   ├── ConfigError            a setting is out of range or contradicts another
    │   │   ├── ArgumentError      a keyword is unknown, or a value is of the wrong kind
    │   │   └── NewerFormatError   stored data was written by a newer release
    │   ├── ClosedError            the object was closed (or never entered)
    │   ├── UnknownPeerError       no address: not registered, not in the KV
    │   ├── Backpressure           ``try_send`` found the window full; nothing was queued
    │   ├── ChannelEndedError      data after ``End`` on the same channel
    │   ├── BatchTooLargeError     one row does not fit the largest frame
    │   ├── SchemaError            a schema is unsupported, or changed where it must not
    │   ├── UnsupportedKeyError    a key column is missing or cannot be hashed
    │   ├── PartitionerMismatchError  two nodes of an exchange would place a key differently
    │   ├── SpillError             rows cannot be spilled to disk or read back
    │   └── NodeIdTakenError       a newer live node has the same id
    ├── RemoteError                the peer, or the network between us
    │   ├── PeerUnreachableError   no connection could be made in time
    │   ├── PeerLostError          a connection broke and was not restored in time
    │   ├── PeerRestartedError     the peer restarted and lost its in-memory data
    │   ├── ChannelClosedError     the peer closed the channel or its epoch
    │   ├── OutputLostError        retained outputs must be written again; it names each
    │   ├── HandshakeRefusedError  the peer rejected the handshake
    │   ├── ProtocolError          the peer violated the protocol
    │   ├── NotLeaderError         this node is not the Raft leader
    │   ├── KvUnavailableError     a ``ClusterKv`` request timed out
    │   ├── KvRefusedError         a ``ClusterKv`` request was rejected
    │   ├── ConflictError          a metadata key was modified concurrently
    │   ├── LeaseLostError         a lease ended and its keys were deleted
    │   ├── MetadataUnavailableError  a metadata request timed out
    │   ├── AdminRefusedError      the admin server rejected a request
    │   └── FanOutError            some peers of a fan-out failed; it names each
    ├── StreamError                transport errors; drivers translate them into the above
    │   ├── StreamBrokenError      reset, unreachable, timed out
    │   ├── StreamUntrustedError   authentication failed
    │   └── StreamClosedError      closed on this side
    ├── StoreError                 an object store operation failed
    │   ├── AlreadyExistsError     the object exists with different content
    │   ├── NotFoundError          there is no object of that name
    │   ├── CorruptObjectError     an object is truncated or corrupt
    │   └── NotDurableError        syncing failed; written data may be lost
    └── JobError                   a job: a ``laminar shuffle`` run, or one with checkpoints
        ├── InputError             an input file is missing, corrupt or incompatible
        │   ├── PartitioningError  an input is not partitioned as its file names say
        │   └── ColumnTypeError    a CSV column has values that its type would change
        ├── OutputError            the output cannot be written or already exists
        │   └── ResumeError        the interrupted run is incompatible with this one
        ├── FunctionError          the function of ``map_partitions`` failed
        ├── QueryError             a SQL query is invalid or has failed
        │   ├── StaleFilterError   a rerun has changed the keys that pruned a scan
        │   └── ExtremeValueError  a value does not fit the fast method for exact sums
        ├── StateTooLargeError     the state of a streaming job does not fit into memory
        ├── WorkerError            a worker process died or reported a failure
        ├── JobCancelledError      ``Context.cancel`` has ended the call
        └── JobTakenError          another process coordinates the job instead of this one

Each message states the problem, its subject and the remedy. A socket's ``OSError`` never leaves
:mod:`laminar.net`.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, TypeVar

from laminar.support.redaction import redact_causes, without_secrets

if TYPE_CHECKING:
    import pyarrow as pa

Peer = TypeVar("Peer", bound=str)

NAMED_MAX = 10
"""Maximum nodes listed in one message."""


class LaminarError(Exception):
    """Base class of all Laminar errors.

    Messages lose the credentials of the URIs in them, as do those of the errors being handled,
    which a traceback shows as causes.
    """

    unsent: Mapping[str, Sequence[pa.RecordBatch]] = MappingProxyType({})
    """After a failed :meth:`laminar.Exchange.send`, the undelivered batches for each node."""

    def __init__(self, *args: object) -> None:
        super().__init__(*(without_secrets(arg) if isinstance(arg, str) else arg for arg in args))
        redact_causes(sys.exception())

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle the message and attributes, whatever the constructor's signature."""
        return _restored, (type(self), self.args), self.__dict__


def _restored(kind: type[LaminarError], args: tuple[object, ...]) -> LaminarError:
    return kind.__new__(kind, *args)


class LocalError(LaminarError):
    """Base class of errors that the caller can fix."""


class ConfigError(LocalError, ValueError):
    """A setting is out of range or contradicts another one."""


class ArgumentError(ConfigError, TypeError):
    """A call has an unknown keyword, or a value of the wrong kind, such as text for a number."""


class ClosedError(LocalError):
    """The object was closed, or its ``async with`` block was never entered."""


class UnknownPeerError(LocalError, LookupError):
    """The peer's address is neither registered nor published in the KV."""


class Backpressure(LocalError):
    """The window or queue for the peer is full.

    Nothing was queued. Try again later, or wait with ``send_to``.
    """


class ChannelEndedError(LocalError):
    """The channel was ended before this message."""


class BatchTooLargeError(LocalError, ValueError):
    """A single row exceeds the maximum frame size."""


class SchemaError(LocalError, ValueError):
    """Arrow IPC cannot preserve the schema, or the schema changed where it must not."""


class UnsupportedKeyError(LocalError, ValueError):
    """A key column does not exist, or its type cannot be hashed."""


class PartitionerMismatchError(LocalError, ValueError):
    """Two nodes of an exchange would send equal keys to different nodes."""


class SpillError(LocalError):
    """Rows cannot be spilled to disk or read back, for example because the disk is full."""


class NewerFormatError(ConfigError):
    """Stored data was written by a newer release. It is left unmodified."""


class NodeIdTakenError(LocalError):
    """Another live node has the same id and started later; this one has stopped."""


class RemoteError(LaminarError):
    """Base class of errors caused by a peer or the network."""

    def __init__(self, *args: object, peer: str = "") -> None:
        super().__init__(*args)
        self.peer = peer
        """The peer's id; empty if the error concerns no peer, or several."""


class PeerUnreachableError(RemoteError):
    """No connection to the peer could be made within the configured time."""


class PeerLostError(RemoteError):
    """The connection died and was not re-established in time; unacknowledged frames are lost."""


class PeerRestartedError(RemoteError):
    """The peer restarted with a new incarnation and lost its in-memory data."""


class ChannelClosedError(RemoteError):
    """The peer closed this channel; its other channels are unaffected.

    It left the exchange, moved to a later epoch or could not decode a frame. Retrying does not
    help: reopen the exchange in the peers' epoch.
    """


class OutputLostError(RemoteError):
    """Retained outputs cannot be read: their holder is gone, or they were dropped or damaged."""

    def __init__(self, *args: object, outputs: Sequence[Any] = (), peer: str = "") -> None:
        super().__init__(*args, peer=peer)
        self.outputs = list(outputs)
        """The :class:`~laminar.ShuffleOutput` handles to recompute, in the order of the read."""


class HandshakeRefusedError(RemoteError):
    """The peer rejected the handshake. The message includes its reason."""

    reason = ""
    """The first word of the peer's reason, such as ``cluster``, if a dial has received one."""


class ProtocolError(RemoteError):
    """The peer violated the protocol, and the connection or channel was closed.

    ``reason`` is a short stable word, used as the label of the drop counter.
    """

    def __init__(self, reason: str, detail: str, *, peer: str = "") -> None:
        super().__init__(f"{reason}: {detail}", peer=peer)
        self.reason = reason
        self.detail = detail


class NotLeaderError(RemoteError):
    """The operation requires the Raft leader. ``leader`` is the current one, if known."""

    def __init__(self, detail: str, leader: str | None = None) -> None:
        super().__init__(detail)
        self.leader = leader


class KvUnavailableError(RemoteError):
    """A request to the backend of a ``ClusterKv`` timed out.

    It may or may not have been applied, and is safe to retry.
    """


class KvRefusedError(RemoteError):
    """The backend of a ``ClusterKv`` rejected a request, which had no effect.

    ``code`` is the gRPC status of the refusal.
    """

    def __init__(self, code: int, detail: str) -> None:
        super().__init__(f"{detail} (code {code})")
        self.code = code
        self.detail = detail


class ConflictError(RemoteError):
    """A metadata key does not have the revision that a transaction expected.

    The transaction had no effect. Read the key again and retry.
    """

    def __init__(self, key: str, wanted: int, found: int) -> None:
        super().__init__(
            f"{key!r} has revision {found}, not {wanted}: it was modified concurrently"
        )
        self.key = key
        self.wanted = wanted
        self.found = found
        """0 if the key does not exist."""


class LeaseLostError(RemoteError):
    """A metadata lease has ended, and its keys were deleted."""


class MetadataUnavailableError(RemoteError):
    """A request to the metadata store timed out.

    A transaction was applied at most once. Check its outcome before retrying.
    """


class AdminRefusedError(RemoteError):
    """A node's admin server rejected a request.

    ``status`` is the HTTP status, and ``answer`` the response body.
    """

    def __init__(self, status: int, detail: str, answer: Mapping[str, object]) -> None:
        super().__init__(detail)
        self.status = status
        self.detail = detail
        self.answer = dict(answer)


class FanOutError(RemoteError):
    """A fan-out reached some peers and failed for others; every peer was tried."""

    def __init__(self, what: str, failures: Mapping[Peer, LaminarError]) -> None:
        named = "; ".join(f"{peer}: {error}" for peer, error in failures.items())
        super().__init__(f"{what} failed for {len(failures)} peer(s): {named}")
        self.failures: dict[str, LaminarError] = dict(failures)  # type: ignore[arg-type]
        self.what = what


class StreamError(LaminarError):
    """A byte stream failed. Drivers translate this; users normally never see it."""


class StreamBrokenError(StreamError):
    """The other side or the network broke the stream."""


class StreamUntrustedError(StreamError):
    """Authentication failed on either side, and the stream was closed.

    ``reason`` is a short stable word, used as the label of the drop counter.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.detail = detail


class StreamClosedError(StreamError):
    """The stream was closed on this side."""


class StoreError(LaminarError):
    """An object store operation failed. A write may or may not have been applied."""


class AlreadyExistsError(StoreError):
    """Another writer created an object with this name and different content."""


class NotFoundError(StoreError):
    """There is no object of that name."""


class CorruptObjectError(StoreError):
    """An object is truncated, corrupt or has unexpected content."""


class NotDurableError(StoreError):
    """Syncing to disk failed, so written data may be lost. Stop the job instead of retrying."""


class JobError(LaminarError):
    """A job failed. For ``laminar shuffle``, no output was published."""


class InputError(JobError):
    """An input is missing, unreadable, corrupt or incompatible with the others."""


class ColumnTypeError(InputError):
    """A CSV column has values that its inferred type cannot represent exactly."""


class PartitioningError(InputError):
    """An input is not partitioned as its file names say. The job restarts and shuffles it."""


class FunctionError(JobError):
    """The function of ``map_partitions`` raised an exception or returned an invalid result."""


class QueryError(JobError):
    """A query of ``laminar.sql`` is invalid, or has failed in DataFusion."""


class ExtremeValueError(QueryError):
    """A value does not fit the fast method for exact sums. The query starts again, once."""


class StaleFilterError(QueryError):
    """A task that ran again gave other keys than had pruned a scan. The query starts again."""


class OutputError(JobError):
    """The output cannot be written, or conflicts with existing files."""


class ResumeError(OutputError):
    """The interrupted run is incompatible with this one, or corrupt. The job then starts over."""


class StateTooLargeError(JobError):
    """The state of a streaming job does not fit into a worker's memory."""


class WorkerError(JobError):
    """A worker process died or reported a failure."""


class JobCancelledError(JobError):
    """:meth:`laminar.Context.cancel` has ended the call. It has published nothing."""


class JobTakenError(JobError):
    """Another process took over as the job's coordinator, so this one stopped."""
