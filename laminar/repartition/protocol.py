"""Worker protocol: the messages between the coordinator and its workers, as JSON lines.

::

    job     → worker   Membership; PlanRequest, to the first that is Ready; Assignment, to all;
                       Work, again and again; Finish
    worker  → job      Ready; Planned; Progress, now and then; Done and Received, for each
                       Work; Finished; Failure, which is its last word

with a function, between Finish and Finished::

    worker  → job      Computing and Computed, for each partition

in a long run, now and then::

    job     → worker   Save
    worker  → job      Saving; Saved

and when a worker was lost::

    job     → others   Forget; Readmit, once the next process in that place is Ready
    job     → all      Recall, when one reads far too slowly
    others  → job      Forgot; Readmitted

The job's process only ever handles names and numbers: planning, too, is a worker's task.

The end of a worker's standard input means that the job's process is gone: the worker exits.
(Light to import, like all that the job's process needs.)
"""

from __future__ import annotations

import dataclasses
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias, get_args

import msgspec

from laminar.errors import (
    ColumnTypeError,
    ConfigError,
    FunctionError,
    InputError,
    LaminarError,
    OutputError,
    PartitioningError,
    RemoteError,
    ResumeError,
    SpillError,
    UnsupportedKeyError,
    WorkerError,
)
from laminar.io.location import location
from laminar.io.memory_budget import OUT_OF_MEMORY
from laminar.io.read.plan import Division, Layout, Plan, Split, pack
from laminar.io.target import File
from laminar.partition.hash_names import HashName
from laminar.repartition.scheduler import Counts, Finish, Forget, Read, Readmit, Recall, Save
from laminar.repartition.spec import JobSpec, Location

FailureKind: TypeAlias = Literal[
    "column type",
    "input",
    "resume",
    "output",
    "key",
    "config",
    "peer",
    "partitioning",
    "function",
    "spill",
    "other",
]


@dataclass(frozen=True, slots=True)
class Membership:
    """The first message."""

    life: int = 1
    """Of this process: 1 for the first one in its place, and more for each after it."""


@dataclass(frozen=True, slots=True)
class PlanRequest:
    """Find and inspect the inputs, and divide the work."""

    spec: JobSpec
    whole_csv: bool = False
    """Infer the types of CSV columns from all rows, not from a sample."""
    place: Location = Path()
    """Where workers write, see :mod:`.part_files`."""
    files: tuple[File, ...] = ()
    """What an earlier run has left there, which has to be there still."""
    schema: str = ""
    """The ``Layout.schema`` of that run, which the plan must keep."""
    division: Division = ()
    """The splits of that run."""
    legacy: bool = False
    """Whether that run inferred types and ordered files as release 0.1 did."""


@dataclass(frozen=True, slots=True)
class InputPlan:
    """One input of a function."""

    layout: Layout
    splits: tuple[Split, ...]
    schema: str
    """The packed schema that the function receives."""
    shuffled: bool
    """If not, it is broadcast or already partitioned, and each worker reads what it needs."""


@dataclass(frozen=True, slots=True)
class ComputePlan:
    """How the inputs of a function are partitioned."""

    hash: HashName
    partitions: int
    inputs: tuple[InputPlan, ...]

    def for_workers(self) -> ComputePlan:
        """Without the splits that the scheduler hands out."""
        inputs = (dataclasses.replace(it, splits=()) if it.shuffled else it for it in self.inputs)
        return dataclasses.replace(self, inputs=tuple(inputs))


@dataclass(frozen=True, slots=True)
class Planned:
    """The answer to :class:`PlanRequest`."""

    plan: Plan
    """With a function, only the totals of the shuffled inputs."""
    compute: ComputePlan | None = None

    def packs(self, workers: int) -> list[tuple[int, tuple[Split, ...]]]:
        """The units that the scheduler hands out, each with the index of its input."""
        inputs = [self.plan.splits]
        if self.compute is not None:
            inputs = [one.splits if one.shuffled else () for one in self.compute.inputs]
        return [(i, one) for i, splits in enumerate(inputs) for one in pack(splits, workers)]


@dataclass(frozen=True, slots=True)
class Assignment:
    """All a worker needs to know before the first row."""

    spec: JobSpec
    layout: Layout
    place: Location
    run_id: str
    addresses: tuple[str, ...]
    """Where each worker listens; empty if it is being replaced."""
    lives: tuple[int, ...]
    """Which process of its place each one is."""
    since: int = 0
    """Reads before this one were for the process that was in this place before."""
    begun: Counts = dataclasses.field(default_factory=dict)
    """Of the worker's partitions, those that have a file already, and their rows there."""
    compute: ComputePlan | None = None


@dataclass(frozen=True, slots=True)
class Work:
    """Read these splits, one after the other."""

    read: Read
    splits: tuple[Split, ...]
    source: int = 0
    """The index of their input."""


@dataclass(frozen=True, slots=True)
class Ready:
    """The worker listens at this address."""

    address: str


@dataclass(frozen=True, slots=True)
class Progress:
    """Cumulative counters of one worker; they refer to the input unless named otherwise."""

    state: str
    rows_read: int
    bytes_read: int
    """On-disk size of the input read."""
    bytes_held: int
    """In-memory size of the rows read."""
    rows_written: int
    bytes_sent: int
    rss_bytes: int
    peak_rss_bytes: int
    partition_rows: str = ""
    """Rows received per partition; :func:`packed`, so that they are decoded only on demand."""
    waited_s: str = ""
    """Total seconds of backpressure per receiver, also packed."""


@dataclass(frozen=True, slots=True)
class Failure:
    """The worker cannot go on."""

    kind: FailureKind
    message: str


@dataclass(frozen=True, slots=True)
class Done:
    """All rows of this read are sent."""

    read: int


@dataclass(frozen=True, slots=True)
class Received:
    """All rows of these reads that are for the worker have come."""

    whole: Mapping[int, int]
    """By number of the read: the rows of its split, for all workers together."""


@dataclass(frozen=True, slots=True)
class Forgot:
    """The answer to ``Forget`` and ``Recall``: what came of the read under way, if one was."""

    lost: int
    read: int | None
    counts: Counts


@dataclass(frozen=True, slots=True)
class Readmitted:
    """The answer to ``Readmit``."""

    back: int
    life: int


@dataclass(frozen=True, slots=True)
class Unreachable:
    """Rows to or from another worker were lost, though its process may live."""

    worker: int
    life: int
    reason: str


@dataclass(frozen=True, slots=True)
class Saving:
    """The answer to ``Save``: the files are about to be finished, with so much of some reads."""

    partly: tuple[tuple[int, Counts], ...]


@dataclass(frozen=True, slots=True)
class Saved:
    """They are finished and on disk."""

    files: tuple[File, ...]


@dataclass(frozen=True, slots=True)
class Computing:
    """The function is about to run on this partition."""

    partition: int


@dataclass(frozen=True, slots=True)
class Computed:
    """The function has run on this partition, and its result is written."""

    partition: int
    rows_shuffled: int
    spilled_bytes: int = 0
    """By this worker, for all its partitions."""
    rows: int = 0
    schema: str = ""
    """The packed schema of the result; empty if the function returned None."""
    columns: tuple[str, ...] = ()
    """The name and type of each column, which the coordinator can compare without Arrow."""
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Finished:
    """All partitions of this worker are written and on disk."""

    files: tuple[File, ...]
    sampled_rows: int = 0
    """In a sample of the rows that it has read,"""
    sampled_keys: Mapping[str, int] = dataclasses.field(default_factory=dict)
    """and the most frequent keys there, as text."""


ToWorker: TypeAlias = (
    Membership | PlanRequest | Assignment | Work | Forget | Recall | Readmit | Save | Finish
)
FromWorker: TypeAlias = (
    Ready
    | Planned
    | Progress
    | Failure
    | Done
    | Received
    | Forgot
    | Readmitted
    | Unreachable
    | Saving
    | Saved
    | Computing
    | Computed
    | Finished
)
AnyMessage: TypeAlias = ToWorker | FromWorker

_KINDS: Final[dict[str, type[Any]]] = {kind.__name__: kind for kind in get_args(AnyMessage)}

_FAILURES: Final[list[tuple[type[LaminarError], FailureKind]]] = [
    (ColumnTypeError, "column type"),  # before what it is a kind of
    (PartitioningError, "partitioning"),
    (InputError, "input"),
    (ResumeError, "resume"),  # likewise
    (OutputError, "output"),
    (UnsupportedKeyError, "key"),
    (FunctionError, "function"),
    (SpillError, "spill"),
    (ConfigError, "config"),
    (RemoteError, "peer"),
]


def encode(message: AnyMessage) -> bytes:
    """Encode a message as one line, including the newline."""
    body = {"is": type(message).__name__, **msgspec.to_builtins(message, enc_hook=_path_text)}
    # Not msgspec.json, which rejects the surrogates that stand for non-UTF-8 bytes in file names.
    return json.dumps(body, separators=(",", ":")).encode() + b"\n"


def _path_text(path: Path) -> str:
    """A path as workers spell it: their file system encoding is always UTF-8."""
    return os.fsencode(path).decode("utf-8", "surrogateescape")


def decode(line: bytes) -> AnyMessage:
    """Decode and validate a line. Raises :class:`~laminar.errors.WorkerError` if it is invalid."""
    try:
        body = json.loads(line)
        message: AnyMessage = msgspec.convert(
            body, _KINDS[body["is"]], strict=False, dec_hook=lambda _, text: location(text)
        )
    except (ValueError, KeyError, TypeError) as error:
        raise WorkerError(f"invalid worker protocol message ({error}): {line[:80]!r}") from error
    return message


def prepare_decoding() -> None:
    """Have msgspec resolve and cache the annotations of all messages to workers."""
    for kind in get_args(ToWorker):
        msgspec.json.Decoder(kind)


def packed(numbers: Mapping[int, float]) -> str:
    """Numbers by number, as text that costs little to pass on; see :func:`unpacked`."""
    return json.dumps((list(numbers), list(numbers.values())), separators=(",", ":"))


def unpacked(text: str) -> dict[int, Any]:
    """What was :func:`packed`; an empty text is none."""
    return dict(zip(*json.loads(text), strict=True)) if text else {}


def failure_of(error: LaminarError | MemoryError) -> Failure:
    """An error as it is told to the job's process."""
    if isinstance(error, MemoryError):
        return Failure("other", f"{OUT_OF_MEMORY}: {str(error) or 'allocation failed'}")
    for kind, name in _FAILURES:
        if isinstance(error, kind):
            return Failure(name, str(error))
    return Failure("other", f"{type(error).__name__}: {error}")


def error_of(failure: Failure, worker: str) -> LaminarError:
    """The error that a worker's failure means for the job."""
    for kind, name in _FAILURES:
        if name == failure.kind and not issubclass(kind, RemoteError):
            return kind(failure.message)
    return WorkerError(f"{worker} failed: {failure.message}")
