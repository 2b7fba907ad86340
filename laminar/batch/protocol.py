"""Messages between the driver and the workers that run tasks.

::

    driver → worker   Peers, as they come and go
                      for each job: BeginJob; DefineStage, DefinePlan and Inputs, before the first
                      RunTask that needs them; CancelTask, CopyOutput and DropOutput; EndJob
    worker → driver   Ready; Report, periodically; Draining; LinkFailure
                      for each RunTask: Notice, FilePiece, Calling and CallsFinished; Flushing;
                      then Finished or Failed
                      Copied, for each CopyOutput

Both directions are pickled. The driver unpickles only Laminar's own values, so that a worker cannot
make it run code.
"""

from __future__ import annotations

import io
import math
import pickle
import sys
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass, is_dataclass
from enum import EnumType
from pathlib import Path
from typing import Any, BinaryIO, Final, TypeAlias

from laminar import errors
from laminar.batch.exchange.merge_plan import Ranging
from laminar.batch.exchange.shares import Portion, Share
from laminar.batch.report.stage_record import KeySample
from laminar.batch.scheduling.stages import Input, TaskId
from laminar.batch.summary import WorkerProgress
from laminar.batch.worker.user_code import UserCode
from laminar.hosting.pipes import encode_frame, read_frame
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.support.task_times import TaskTimes

WORKER_MODULE: Final = "laminar.batch"

_HANDLE: Final = ("laminar.shuffle.retained.handle", "_unpickled")


@dataclass(frozen=True, slots=True, eq=False)
class Output:
    """What an attempt has produced."""

    rows: int = 0
    size_bytes: int = 0
    handle: ShuffleOutput | None = None
    """None in a durable stage."""
    digest: bytes = b""
    """Equal for two outputs of a task only if they have the same rows."""
    spilled_bytes: int = 0
    value: Any = None
    """For the job; made of built-in types and Laminar's data classes."""


@dataclass(frozen=True, slots=True)
class CallResult:
    """The durable result of one call of a task that makes several."""

    value: Any
    inputs: tuple[bytes, ...]
    """The digests of the task's inputs. An attempt that reads other rows cannot use it."""


@dataclass(frozen=True, slots=True)
class RunningCall:
    """A call of the user's code that has not returned."""

    partition: int | None
    """None if the call is the whole task."""
    seconds: float = 0.0
    """Without the time for its input and its output."""
    stack: str = ""


@dataclass(frozen=True, slots=True)
class Peers:
    """The addresses of workers that have arrived, by node id; None for those that are gone."""

    addresses: Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class JobSettings:
    """What all tasks of a job share."""

    buffer_bytes: int
    """The memory for the outputs that a worker holds."""
    code: UserCode | None = None
    spill_dir: Path | None = None
    """Used without ``spill_dirs``. If a worker does not have it, its temporary folder is used."""
    spill_dirs: tuple[str, ...] = ()
    """The folders that the user has chosen for all scratch files."""
    reports_partitions: bool = False
    """Whether the workers' progress has the rows of each partition."""
    samples_keys: bool = False
    call_timeout_s: float | None = None
    excessive_bytes: float = math.inf
    """A worker of this size reports its calls, however short."""


@dataclass(frozen=True, slots=True)
class BeginJob:
    """The messages up to :class:`EndJob` belong to this job."""

    job: int
    settings: JobSettings
    folder: str
    """The driver's working directory."""


@dataclass(frozen=True, slots=True)
class DefineStage:
    """``work`` is a :class:`~laminar.batch.worker.attempt.Work`."""

    stage: int
    work: Any
    ranging: Ranging | None = None
    """Set if the outputs of the stage will be merged."""
    keeps_thread: bool = False
    """Whether its tasks run in the one thread that a worker has for users' functions."""
    prefetches: bool = False
    """Whether ``work`` is :class:`~laminar.batch.worker.attempt.Prefetching`."""


@dataclass(frozen=True, slots=True)
class DefinePlan:
    """Data that some tasks of a stage share. Only the workers that run one of them get it."""

    stage: int
    number: int
    plan: Any


@dataclass(frozen=True, slots=True)
class Inputs:
    """The outputs that later tasks read, until further notice."""

    source: Input
    is_whole: bool
    """Whether the handles describe all partitions; otherwise they describe none."""
    outputs: tuple[ShuffleOutput, ...]
    digest: bytes
    """It stays the same when outputs move, or are computed again with the same rows."""


@dataclass(frozen=True, slots=True)
class RunTask:
    """``argument`` is passed to the stage's work."""

    attempt: int
    task: TaskId
    shares: Mapping[Portion, Share | None]
    """For each portion that the task reads, its sizes; None if it is a whole input."""
    argument: Any
    plan: int | None = None
    finished: Mapping[int, CallResult] | None = None
    """The results of earlier attempts, by partition."""


@dataclass(frozen=True, slots=True)
class CancelTask:
    """The attempt still reports its end."""

    attempt: int


@dataclass(frozen=True, slots=True)
class CopyOutput:
    """Fetch an output of another worker, and keep it."""

    copy: int
    output: ShuffleOutput


@dataclass(frozen=True, slots=True)
class DropOutput:
    """Free an output."""

    output: ShuffleOutput


@dataclass(frozen=True, slots=True)
class EndJob:
    """Cancel the job's attempts, free its outputs, and send its last report."""


@dataclass(frozen=True, slots=True)
class Ready:
    """The worker listens at this address."""

    address: str


@dataclass(frozen=True, slots=True)
class Report:
    """The worker's totals in a job; without one, only a sign of life."""

    job: int = 0
    progress: WorkerProgress | None = None
    is_last: bool = False


@dataclass(frozen=True, slots=True)
class Draining:
    """The worker has received SIGTERM."""


@dataclass(frozen=True, slots=True)
class LinkFailure:
    """See :func:`~laminar.hosting.links.reports.report_links`."""

    peer: str
    reason: str
    lost: bool


@dataclass(frozen=True, slots=True)
class Notice:
    """A warning for the user."""

    job: int
    text: str


@dataclass(frozen=True, slots=True)
class FilePiece:
    """The next bytes of a file of the result, from a worker that does not share its folder."""

    job: int
    name: str
    data: bytes


@dataclass(frozen=True, slots=True)
class Calling:
    """Sent periodically for a long call. With a timeout, also at each start and end."""

    attempt: int
    call: RunningCall | None
    rss_bytes: int = 0


@dataclass(frozen=True, slots=True)
class CallsFinished:
    """Results that outlast their attempt, by partition."""

    attempt: int
    results: Mapping[int, CallResult]


@dataclass(frozen=True, slots=True)
class Flushing:
    """An attempt has left its thread, and waits until its files are durable."""

    attempt: int


@dataclass(frozen=True, slots=True)
class Finished:
    """An attempt has ended with an output."""

    attempt: int
    output: Output
    times: TaskTimes = TaskTimes()  # noqa: RUF009 - immutable
    calls: int = 0
    sample: KeySample | None = None


@dataclass(frozen=True, slots=True)
class Failed:
    """An attempt has ended without one. ``kind`` names a class in :mod:`laminar.errors`."""

    attempt: int
    kind: str
    message: str
    lost: tuple[ShuffleOutput, ...] = ()
    """The inputs that it could not read, if that is the cause."""
    is_disk_full: bool = False
    raised_by: RunningCall | None = None
    """The call, if the user's code has raised the error."""

    def error(self, context: str = "") -> errors.LaminarError:
        """The exception for the caller; classes with further arguments become ``WorkerError``."""
        kind = getattr(errors, self.kind, errors.WorkerError)
        known = (
            errors.JobError | errors.ConfigError | errors.SpillError | errors.UnsupportedKeyError
        )
        error: errors.LaminarError = (kind if issubclass(kind, known) else errors.WorkerError)(
            self.message + context
        )
        return error


@dataclass(frozen=True, slots=True)
class Copied:
    """``output`` is None if the copy has failed."""

    copy: int
    output: ShuffleOutput | None


ToWorker: TypeAlias = (
    Peers
    | BeginJob
    | DefineStage
    | DefinePlan
    | Inputs
    | RunTask
    | CancelTask
    | CopyOutput
    | DropOutput
    | EndJob
)
FromWorker: TypeAlias = (
    Ready
    | Report
    | Draining
    | LinkFailure
    | Notice
    | FilePiece
    | Calling
    | CallsFinished
    | Flushing
    | Finished
    | Failed
    | Copied
)


class _ValueUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        found: Any = getattr(sys.modules.get(module), name, None)
        is_own = isinstance(found, type) and found.__module__.startswith("laminar.")
        if (module, name) == _HANDLE or (
            is_own and (is_dataclass(found) or issubclass(found, tuple) or type(found) is EnumType)
        ):
            return found
        raise pickle.UnpicklingError(f"{module}.{name} is not a value of Laminar")


def encode_report(message: FromWorker) -> bytes:
    """One line."""
    return b64encode(pickle.dumps(message)) + b"\n"


def decode_report(line: bytes) -> FromWorker:
    """Raises :class:`~laminar.errors.WorkerError`."""
    try:
        message: FromWorker = _ValueUnpickler(io.BytesIO(b64decode(line, validate=True))).load()
    except (ValueError, TypeError, EOFError, pickle.UnpicklingError) as error:
        raise errors.WorkerError(f"invalid worker message ({error}): {line[:80]!r}") from error
    return message


def encode_command(message: ToWorker) -> bytes:
    """Encode a command as one frame for a worker's standard input."""
    return encode_frame(pickle.dumps(message))


def read_command(source: BinaryIO) -> ToWorker | None:
    """Read the next command; returns None once the driver has closed the pipe."""
    payload = read_frame(source)
    return None if payload is None else pickle.loads(payload)
