"""Worker protocol: the messages between the coordinator and its workers, as JSON lines.

::

    coordinator → worker       Identity; PlanRequest, to the first that is Ready;
                               Assignment, to all; Work, repeatedly; Finish
    worker      → coordinator  Ready; Planned; WorkerProgress, periodically; Done and Received,
                               for each Work; Notice; Finished; Failure, after which it exits

before the assignment, if a random shuffle must count its rows::

    coordinator → worker       StartCounting; Count, repeatedly
    worker      → coordinator  WorkerProgress, periodically; Counted, for each Count

periodically in a long run::

    coordinator → worker       TakeCheckpoint
    worker      → coordinator  CheckpointStarted; CheckpointCompleted

and when a worker was lost::

    coordinator → others       Forget; Readmit, once the replacement is Ready
    coordinator → all          Recall, when a worker straggles
    others      → coordinator  Forgot; Readmitted

and when a link fails::

    worker      → coordinator  LinkFailing; Unreachable

The coordinator handles only metadata; even planning runs on a worker.

EOF on a worker's standard input means that the coordinator is gone, and the worker exits.
Like every module that the coordinator needs, this one is cheap to import.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final, TypeAlias, get_args

import msgspec

from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec, Location, encodable
from laminar.batch.summary import WorkerProgress
from laminar.errors import (
    ColumnTypeError,
    ConfigError,
    InputError,
    LaminarError,
    OutputError,
    RemoteError,
    ResumeError,
    SpillError,
    UnsupportedKeyError,
    WorkerError,
)
from laminar.io.location import location
from laminar.io.memory_budget import out_of_memory
from laminar.io.read.plan import Layout, Plan, Split
from laminar.io.target import File
from laminar.repartition.scheduler import (
    Counts,
    Finish,
    Forget,
    Partly,
    Read,
    Readmit,
    Recall,
    TakeCheckpoint,
)
from laminar.support.task_times import TaskTimes


class Identity(msgspec.Struct, frozen=True):
    """The first message."""

    incarnation: int = 1
    """The incarnation of this process: 1 for the first in its slot, higher for each replacement."""


class Planned(msgspec.Struct, frozen=True):
    """The answer to :class:`PlanRequest`."""

    plan: Plan


class StartCounting(msgspec.Struct, frozen=True):
    """Everything a worker needs before it counts rows."""

    spec: JobSpec
    layout: Layout


class Count(msgspec.Struct, frozen=True):
    """Count the rows of these splits that match the filter."""

    pack: int
    splits: tuple[Split, ...]


class Counted(msgspec.Struct, frozen=True):
    """The answer to :class:`Count`."""

    pack: int
    rows: int


class Assignment(msgspec.Struct, frozen=True):
    """Everything a worker needs before it processes rows."""

    spec: JobSpec
    layout: Layout
    place: Location
    run_id: str
    addresses: tuple[str, ...]
    """Where each worker listens; empty if it is being replaced."""
    incarnations: tuple[int, ...]
    """The incarnation of each worker."""
    since: int = 0
    """Reads with lower numbers were addressed to the previous incarnation in this slot."""
    begun: Counts = msgspec.field(default_factory=dict)
    """Rows in finished files, for each of the worker's partitions that has any."""
    rows: int = 0
    """The row count of a random shuffle."""


class Work(msgspec.Struct, frozen=True):
    """Read these splits, one after the other."""

    read: Read
    splits: tuple[Split, ...]
    row_numbers: tuple[int, int] = (0, 0)
    """In a random shuffle: the number of the first row, and the number after the last one."""


class Ready(msgspec.Struct, frozen=True):
    """The worker listens at this address."""

    address: str


class Failure(msgspec.Struct, frozen=True):
    """The worker has failed."""

    kind: str
    """The name of a class in :mod:`laminar.errors`."""
    message: str


class Done(msgspec.Struct, frozen=True):
    """All rows of this read are sent."""

    read: int
    rows: int = 0
    size_bytes: int = 0
    times: TaskTimes = TaskTimes()


class Notice(msgspec.Struct, frozen=True):
    """A warning for the user."""

    text: str


class Received(msgspec.Struct, frozen=True):
    """The worker has received all of its rows from these reads."""

    whole: Mapping[int, int]
    """By read number: the row count of its split, over all receivers."""


class Forgot(msgspec.Struct, frozen=True):
    """The answer to ``Forget`` and ``Recall``: the rows received of the reads in flight."""

    lost: int
    reads: int
    partly: Partly


class Readmitted(msgspec.Struct, frozen=True):
    """The answer to ``Readmit``."""

    back: int
    incarnation: int


class Unreachable(msgspec.Struct, frozen=True):
    """Rows to or from another worker were lost, although its process may still be alive."""

    worker: int
    incarnation: int
    reason: str


class LinkFailing(msgspec.Struct, frozen=True):
    """The link to another worker fails, but may heal without loss. Repeated while it lasts."""

    worker: int
    reason: str


class CheckpointStarted(msgspec.Struct, frozen=True):
    """Answers ``TakeCheckpoint``: the files being finished have these rows of reads in flight."""

    partly: Partly


class CheckpointCompleted(msgspec.Struct, frozen=True):
    """The files of a checkpoint, or those of some shards, are finished and durable."""

    files: tuple[File, ...]


class Finished(msgspec.Struct, frozen=True):
    """All partitions of this worker are written and on disk."""

    files: tuple[File, ...]
    sampled_rows: int = 0
    """The size of the worker's sample of the rows that it read."""
    sampled_keys: Mapping[str, int] = msgspec.field(default_factory=dict)
    """The most frequent keys in that sample, as text, with their counts."""


ToWorker: TypeAlias = (
    Identity
    | PlanRequest
    | StartCounting
    | Count
    | Assignment
    | Work
    | Forget
    | Recall
    | Readmit
    | TakeCheckpoint
    | Finish
)
FromWorker: TypeAlias = (
    Ready
    | Planned
    | Counted
    | WorkerProgress
    | Failure
    | Done
    | Notice
    | Received
    | Forgot
    | Readmitted
    | Unreachable
    | LinkFailing
    | CheckpointStarted
    | CheckpointCompleted
    | Finished
)
AnyMessage: TypeAlias = ToWorker | FromWorker

_KINDS: Final = {kind.__name__: kind for kind in get_args(AnyMessage)}

_ERRORS: Final = (
    ColumnTypeError,  # before its base class
    InputError,
    ResumeError,  # likewise
    OutputError,
    UnsupportedKeyError,
    SpillError,
    ConfigError,
    RemoteError,
)


def encode(message: AnyMessage) -> bytes:
    """Encode a message as one line, including the newline."""
    body = {"is": type(message).__name__} | msgspec.to_builtins(message, enc_hook=encodable)
    # Not msgspec.json, which rejects the surrogates that stand for non-UTF-8 bytes in file names.
    return json.dumps(body, separators=(",", ":")).encode() + b"\n"


def decode(line: bytes) -> AnyMessage:
    """Decode and validate a line. Raises :class:`~laminar.errors.WorkerError` if it is invalid."""
    try:
        body = json.loads(line)
        message: AnyMessage = msgspec.convert(
            body, _KINDS[body["is"]], strict=False, dec_hook=lambda _, text: location(text)
        )
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise WorkerError(f"invalid worker protocol message ({error}): {line[:80]!r}") from error
    return message


def prepare_decoding() -> None:
    """Have msgspec resolve and cache the annotations of all messages to workers."""
    for kind in get_args(ToWorker):
        msgspec.json.Decoder(kind)


def failure_of(error: LaminarError | MemoryError) -> Failure:
    """Convert an error into a message for the coordinator."""
    if isinstance(error, MemoryError):
        return Failure(WorkerError.__name__, out_of_memory(str(error)))
    kind = next((kind for kind in _ERRORS if isinstance(error, kind)), WorkerError)
    return Failure(kind.__name__, str(error))


def error_of(failure: Failure, worker: str) -> LaminarError:
    """Convert a worker's failure into the error that the job raises."""
    for kind in _ERRORS:
        if kind.__name__ == failure.kind and kind is not RemoteError:
            return kind(failure.message)
    return WorkerError(f"{worker} failed: {failure.message}")
