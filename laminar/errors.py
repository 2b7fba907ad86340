"""Every error Laminar raises, named by who is to blame.

::

    LaminarError
    ├── LocalError                 the caller: fix the call or the configuration
    │   ├── ConfigError            a setting is out of range or contradicts another
    │   │   └── NewerFormatError   stored data was written by a newer release
    │   ├── ClosedError            the object was closed (or never entered)
    │   ├── UnknownPeerError       no address: not registered, not in the KV
    │   ├── Backpressure           ``try_send`` found no room; nothing was queued
    │   ├── ChannelEndedError      data after ``End`` on the same channel
    │   ├── BatchTooLargeError     one row does not fit the largest frame
    │   ├── SchemaError            a schema cannot travel, or changed where it must not
    │   ├── UnsupportedKeyError    a key column is missing or cannot be hashed
    │   ├── PartitionerMismatchError  two nodes of an exchange would place a key differently
    │   ├── SpillError             rows cannot be spilled to disk or read back
    │   └── NodeIdTakenError       another live node has this one's id and came later
    ├── RemoteError                the peer, or the network between us
    │   ├── PeerUnreachableError   no connection could be made in time
    │   ├── PeerLostError          a connection died and did not come back in time
    │   ├── PeerRestartedError     the peer came back without its memory
    │   ├── ChannelClosedError     the peer has closed a channel, or its epoch is over there
    │   ├── HandshakeRefusedError  the peer said no, and why
    │   ├── ProtocolError          the peer broke the protocol: a connection or channel is over
    │   ├── NotLeaderError         another node leads, or none does now
    │   ├── KvUnavailableError     the store behind a ``ClusterKv`` did not answer in time
    │   ├── KvRefusedError         the store behind a ``ClusterKv`` said no, and why
    │   ├── ConflictError          somebody else has changed a key of the metadata store first
    │   ├── LeaseLostError         a lease has ended, and the keys that hung on it are gone
    │   ├── MetadataUnavailableError  the metadata store did not answer in time
    │   ├── AdminRefusedError      a node's admin server said no, and why
    │   ├── KeyRotationError       not all members applied a key rotation
    │   └── FanOutError            some peers of a fan-out failed; it names each
    ├── StreamError                the seam in ``laminar.net``; drivers turn it into the above
    │   ├── StreamBrokenError      reset, unreachable, timed out
    │   ├── StreamUntrustedError   the other side could not show who it is
    │   └── StreamClosedError      closed on this side
    ├── StoreError                 a store of objects failed; it says at which one
    │   ├── AlreadyExistsError     the name is taken, by other content
    │   ├── NotFoundError          there is no object of that name
    │   ├── CorruptObjectError     an object is torn, altered, or not what it should be
    │   └── NotDurableError        a disk may have lost what it took: nothing there is safe
    └── JobError                   a job: a ``laminar shuffle`` run, or one with checkpoints
        ├── InputError             an input file is missing, corrupt or does not fit
        │   ├── PartitioningError  an input is not partitioned as its file names say
        │   └── ColumnTypeError    a CSV column has values that its type would change
        ├── OutputError            the output cannot be written or is in the way
        │   └── ResumeError        what an earlier run has finished does not fit this one
        ├── FunctionError          the function of ``map_partitions`` failed
        ├── WorkerError            a worker process died or reported a failure
        └── JobTakenError          another process coordinates the job instead of this one

Each message says what happened, to what, and what to do about it. Only
:mod:`laminar.net` ever sees an ``OSError`` of a socket.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    import pyarrow as pa

Peer = TypeVar("Peer", bound=str)

NAMED_MAX = 10
"""How many nodes a message names."""


class LaminarError(Exception):
    """Root of all errors raised on purpose by this package."""

    unsent: Mapping[str, Sequence[pa.RecordBatch]] = MappingProxyType({})
    """Of a failed :meth:`laminar.Exchange.send`: what each node has not received."""

    def __reduce__(self) -> tuple[object, ...]:
        """What it says and knows, however it was made."""
        return _restored, (type(self), self.args), self.__dict__


def _restored(kind: type[LaminarError], args: tuple[object, ...]) -> LaminarError:
    return kind.__new__(kind, *args)


class LocalError(LaminarError):
    """The caller can fix this."""


class ConfigError(LocalError, ValueError):
    """A setting is out of range or contradicts another one."""


class ClosedError(LocalError):
    """The object was closed, or its ``async with`` block was never entered."""


class UnknownPeerError(LocalError, LookupError):
    """The peer has no address: nobody registered it and the KV does not know it."""


class Backpressure(LocalError):
    """The peer takes what it is sent more slowly than it comes, and there is no room left.

    Nothing was queued. Try again later, or wait with ``send_to``.
    """


NoCreditError = Backpressure
"""Deprecated name of :class:`Backpressure`."""


class ChannelEndedError(LocalError):
    """The channel was ended before this message."""


class BatchTooLargeError(LocalError, ValueError):
    """A single row is larger than the largest frame the fabric carries."""


class SchemaError(LocalError, ValueError):
    """Arrow IPC cannot carry the schema as it is, or it is not the one sent before."""


class UnsupportedKeyError(LocalError, ValueError):
    """A key column does not exist, or its type has no place in the hash contract."""


class PartitionerMismatchError(LocalError, ValueError):
    """Two nodes of an exchange would send equal keys to different nodes."""


class SpillError(LocalError):
    """Rows cannot be spilled to disk or read back, for example because the disk is full."""


class NewerFormatError(ConfigError):
    """Stored data was written by a newer release. It is left unmodified."""


class NodeIdTakenError(LocalError):
    """Another live node has the same id and started later; this one has stopped."""


class RemoteError(LaminarError):
    """The peer, or the network on the way to it, is to blame."""

    def __init__(self, *args: object, peer: str = "") -> None:
        super().__init__(*args)
        self.peer = peer
        """The id of the peer; empty where the error is about none, or several."""


class PeerUnreachableError(RemoteError):
    """No connection to the peer could be made within the configured time."""


class PeerLostError(RemoteError):
    """The connection died and was not re-established in time; unacknowledged frames are lost."""


class PeerRestartedError(RemoteError):
    """The peer came back with a new incarnation: what it held in memory is gone."""


class ChannelClosedError(RemoteError):
    """The peer has closed a channel; its other channels go on.

    It has left the exchange, is in a later epoch of it, or could not read what came. Nothing more
    gets through on this channel, so sending again is of no use: go on in the epoch of the others.
    """


class HandshakeRefusedError(RemoteError):
    """The peer refused the handshake and said why."""


class ProtocolError(RemoteError):
    """The peer sent something the protocol does not allow; that connection or channel is over.

    ``reason`` is a short stable word, used as the label of the drop counter.
    """

    def __init__(self, reason: str, detail: str, *, peer: str = "") -> None:
        super().__init__(f"{reason}: {detail}", peer=peer)
        self.reason = reason
        self.detail = detail


class NotLeaderError(RemoteError):
    """What only the leader of a replicated log can do was asked of another node.

    ``leader`` is who leads, if anybody is known to.
    """

    def __init__(self, detail: str, leader: str | None = None) -> None:
        super().__init__(detail)
        self.leader = leader


class KvUnavailableError(RemoteError):
    """The store behind a ``ClusterKv`` did not answer in time.

    What was asked for was done or was not; asking again does no harm.
    """


class KvRefusedError(RemoteError):
    """The store behind a ``ClusterKv`` refused what was asked for; nothing was done.

    ``code`` is the gRPC status of the refusal.
    """

    def __init__(self, code: int, detail: str) -> None:
        super().__init__(f"{detail} (code {code})")
        self.code = code
        self.detail = detail


class ConflictError(RemoteError):
    """A key of the metadata store has another revision than a transaction asks for.

    Somebody else has changed it, or created or deleted it. Nothing was done: read it again.
    """

    def __init__(self, key: str, wanted: int, found: int) -> None:
        super().__init__(
            f"{key!r} has revision {found}, not {wanted}: somebody else has changed it since"
        )
        self.key = key
        self.wanted = wanted
        self.found = found
        """0 when the key is not there."""


class LeaseLostError(RemoteError):
    """A lease on the metadata store has ended, and the keys that hung on it are gone."""


class MetadataUnavailableError(RemoteError):
    """The metadata store did not answer in time.

    A transaction is done or is not, but never twice. Look before you try it again.
    """


class AdminRefusedError(RemoteError):
    """A node's admin server refused what was asked for.

    ``status`` is that of HTTP, and ``answer`` all that it said.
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


class KeyRotationError(RemoteError):
    """Not all members applied a key rotation. They still have a key in common."""

    def __init__(self, what: str, lacking: Mapping[Peer, str]) -> None:
        named = [f"{node}: {why}" for node, why in list(lacking.items())[:NAMED_MAX]]
        if len(lacking) > NAMED_MAX:
            named.append(f"and {len(lacking) - NAMED_MAX} more")
        super().__init__(f"{what}: {'; '.join(named)}" if named else what)
        self.what = what
        self.lacking = {str(node): why for node, why in lacking.items()}
        """The reason for each member that did not apply it."""

    def __reduce__(self) -> tuple[type[KeyRotationError], tuple[str, dict[str, str]]]:
        return KeyRotationError, (self.what, self.lacking)


class StreamError(LaminarError):
    """A byte stream failed. Drivers translate this; users normally never see it."""


class StreamBrokenError(StreamError):
    """The other side or the network broke the stream."""


class StreamUntrustedError(StreamError):
    """The other side could not show who it is, or did not trust this side; it is closed.

    ``reason`` is a short stable word, used as the label of the drop counter.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.detail = detail


class StreamClosedError(StreamError):
    """The stream was closed on this side."""


class StoreError(LaminarError):
    """A store of objects failed. What was being written is there, or is not."""


class AlreadyExistsError(StoreError):
    """An object of that name exists, with other content: somebody else created it."""


class NotFoundError(StoreError):
    """There is no object of that name."""


class CorruptObjectError(StoreError):
    """An object is torn, was altered, or is not what it should be."""


class NotDurableError(StoreError):
    """The disk may have lost what it took, so that nothing can rely on it: end the job."""


class JobError(LaminarError):
    """A job failed. Of a ``laminar shuffle`` run no output was published."""


class InputError(JobError):
    """An input is missing, unreadable, corrupt, or does not fit the others."""


class ColumnTypeError(InputError):
    """A CSV column has values that the type of its first ones would change."""


class PartitioningError(InputError):
    """An input is not partitioned as its file names say. The job restarts and shuffles it."""


class FunctionError(JobError):
    """The function of ``map_partitions`` raised an exception or returned an invalid result."""


class OutputError(JobError):
    """The output cannot be written, or something is in its way."""


class ResumeError(OutputError):
    """What an earlier run has finished does not fit this one, or is damaged. It stays as it is."""


class WorkerError(JobError):
    """A worker process died or reported a failure."""


class JobTakenError(JobError):
    """Another process has begun to coordinate the job, so this one has stopped."""
