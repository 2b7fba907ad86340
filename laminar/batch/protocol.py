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
make it run code. The messages are structs because a data class takes a millisecond to define.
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
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from msgspec import Struct

from laminar import errors
from laminar.batch.driver.call_policy import RunningCall
from laminar.batch.exchange.merge_plan import Ranging
from laminar.batch.exchange.shares import Portion, Share
from laminar.batch.report.stage_record import KeySample
from laminar.batch.request.worker_options import ProcessOptions
from laminar.batch.scheduling.stages import Input, TaskId
from laminar.batch.summary import WorkerProgress
from laminar.batch.worker.user_code import UserCode
from laminar.hosting.pipes import encode_frame, read_frame
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.support.task_times import TaskTimes

if TYPE_CHECKING:
    from laminar.shuffle.stored.client import StoreFolder

EXIT_COMMAND: Final = encode_frame(b"")
"""Makes a worker exit after the commands that were queued before."""

_HANDLE_CONSTRUCTOR: Final = ("laminar.shuffle.retained.handle", "_unpickled")


@dataclass(frozen=True, slots=True, eq=False)
class Output:
    """What an attempt has produced."""

    rows: int = 0
    size_bytes: int = 0
    handle: ShuffleOutput | None = None
    """Where the rows are retained or stored; None if the stage writes durable files instead."""
    digest: bytes = b""
    """Equal for two outputs of a task only if they have the same rows."""
    spilled_bytes: int = 0
    value: Any = None
    """A result for the job's program, made of built-in types and Laminar's data classes."""


class CallResult(Struct, frozen=True):
    """The durable result of one call of a task that makes several."""

    value: Any
    inputs: tuple[bytes, ...]
    """The digests of the task's inputs. An attempt that reads other rows cannot use it."""


class ToWorker(Struct, frozen=True):
    """A command of the driver."""


class Peers(ToWorker, frozen=True):
    """The addresses of workers that have arrived, by node id; None for those that are gone."""

    addresses: Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class JobSettings:
    """What all tasks of a job share."""

    buffer_bytes: int
    """The memory for the outputs that a worker holds."""
    code: UserCode | None = None
    spill_dir: Path | None = None
    """The folder to use unless ``process`` names one. A worker without it uses a temporary one."""
    process: ProcessOptions = ProcessOptions()  # noqa: RUF009 - a value that never changes
    store_folder: StoreFolder | None = None
    """Where the outputs are stored; ``None`` if the workers hold them."""
    reports_partitions: bool = False
    """Whether the workers' progress has the rows of each partition."""
    samples_keys: bool = False
    call_timeout_s: float | None = None
    excessive_bytes: float = math.inf
    """A worker whose resident memory exceeds this size reports even its short calls."""


class BeginJob(ToWorker, frozen=True):
    """The messages up to :class:`EndJob` belong to this job."""

    job: int
    settings: JobSettings
    folder: str
    """The driver's working directory."""


class DefineStage(ToWorker, frozen=True):
    """Gives a worker the :class:`~laminar.batch.worker.attempt.Work` that a stage's tasks run."""

    stage: int
    work: Any
    ranging: Ranging | None = None
    """Set if the outputs of the stage will be merged."""
    keeps_thread: bool = False
    """Whether the tasks run in the one thread that a worker has for users' functions."""
    prefetches: bool = False
    """Whether ``work`` has a ``prefetch`` method."""


class DefinePlan(ToWorker, frozen=True):
    """Data that some tasks of a stage share. Only the workers that run one of them get it."""

    stage: int
    number: int
    plan: Any


class Inputs(ToWorker, frozen=True):
    """The outputs that tasks read for ``source``, until another such message replaces them."""

    source: Input
    is_whole: bool
    """Whether the handles describe all partitions; otherwise they describe none."""
    outputs: tuple[ShuffleOutput, ...]
    digest: bytes
    """A digest of the rows; unchanged when outputs move, or are recomputed with the same rows."""


class RunTask(ToWorker, frozen=True):
    """Start an attempt of a task, and pass ``argument`` to the stage's work."""

    attempt: int
    task: TaskId
    shares: Mapping[Portion, Share | None]
    """For each portion that the task reads, its sizes; None if it is a whole input."""
    argument: Any
    plan: int | None = None
    finished: Mapping[int, CallResult] | None = None
    """The results of earlier attempts, by partition."""


class CancelTask(ToWorker, frozen=True):
    """Stop an attempt. The worker still answers with :class:`Finished` or :class:`Failed`."""

    attempt: int


class CopyOutput(ToWorker, frozen=True):
    """Fetch an output of another worker, and keep it."""

    copy: int
    output: ShuffleOutput


class DropOutput(ToWorker, frozen=True):
    """Free an output."""

    output: ShuffleOutput


class EndJob(ToWorker, frozen=True):
    """Cancel the job's attempts, free its outputs, and send its last report."""


class FromWorker(Struct, frozen=True):
    """A message of a worker."""


class Ready(FromWorker, frozen=True):
    """The worker listens at this address."""

    address: str


class Report(FromWorker, frozen=True):
    """The worker's totals in a job. Between jobs, the report is only a heartbeat."""

    job: int = 0
    progress: WorkerProgress | None = None
    is_last: bool = False


class Draining(FromWorker, frozen=True):
    """The worker has received SIGTERM."""


class LinkFailure(FromWorker, frozen=True):
    """The worker cannot reach ``peer``; see :func:`~laminar.hosting.links.reports.report_links`."""

    peer: str
    reason: str
    lost: bool


class Notice(FromWorker, frozen=True):
    """A warning for the user."""

    job: int
    text: str


class FilePiece(FromWorker, frozen=True):
    """The next bytes of a file of the result, from a worker that does not share its folder."""

    job: int
    name: str
    data: bytes


class Retrying(FromWorker, frozen=True):
    """A call of the user's code has raised, and the attempt will repeat it after a pause."""

    attempt: int
    failures: int
    backoff_s: float
    error: str


class Calling(FromWorker, frozen=True):
    """The call of the user's code that an attempt is in, if any.

    A worker reports a long call periodically. If the job has a timeout, the worker also reports the
    start and the end of every call.
    """

    attempt: int
    call: RunningCall | None
    rss_bytes: int = 0


class CallsFinished(FromWorker, frozen=True):
    """Results that outlast their attempt, by partition."""

    attempt: int
    results: Mapping[int, CallResult]


class Flushing(FromWorker, frozen=True):
    """An attempt has left its thread, and waits until its files are durable."""

    attempt: int


class Finished(FromWorker, frozen=True):
    """An attempt has ended with an output."""

    attempt: int
    output: Output
    times: TaskTimes = TaskTimes()
    calls: int = 0
    sample: KeySample | None = None


class Failed(FromWorker, frozen=True):
    """An attempt has ended with an error. ``kind`` names a class in :mod:`laminar.errors`."""

    attempt: int
    kind: str
    message: str
    lost: tuple[ShuffleOutput, ...] = ()
    """The inputs that the attempt could not read, if that is the cause."""
    is_disk_full: bool = False
    raised_by: RunningCall | None = None
    """The call, if the user's code has raised the error."""

    def error(self, context: str = "") -> errors.LaminarError:
        """The exception for the caller; classes with further arguments become ``WorkerError``."""
        error_class = getattr(errors, self.kind, errors.WorkerError)
        takes_only_a_message = (
            errors.JobError | errors.ConfigError | errors.SpillError | errors.UnsupportedKeyError
        )
        if not issubclass(error_class, takes_only_a_message):
            error_class = errors.WorkerError
        error: errors.LaminarError = error_class(self.message + context)
        return error


class Copied(FromWorker, frozen=True):
    """The answer to :class:`CopyOutput`; ``output`` is None if the copy has failed."""

    copy: int
    output: ShuffleOutput | None


class _ValueUnpickler(pickle.Unpickler):
    """Builds only output handles and Laminar's value classes, and imports no module."""

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == ("builtins", "getattr"):  # early Python 3.11 pickles an enum by name
            return EnumType.__getitem__
        constructor = getattr(sys.modules.get(module), name, None)
        if (module, name) == _HANDLE_CONSTRUCTOR or _is_value_class(constructor):
            return constructor
        raise pickle.UnpicklingError(f"{module}.{name} is not a value of Laminar")


def _is_value_class(candidate: object) -> bool:
    """Whether ``candidate`` is a data class, struct, named tuple or enumeration of Laminar."""
    if not isinstance(candidate, type) or not candidate.__module__.startswith("laminar."):
        return False
    is_record = is_dataclass(candidate) or issubclass(candidate, Struct | tuple)
    return is_record or type(candidate) is EnumType


def encode_report(message: FromWorker) -> bytes:
    """Encode a worker's message as one line, including the newline."""
    return b64encode(pickle.dumps(message)) + b"\n"


def decode_report(line: bytes) -> FromWorker:
    """Decode a worker's line. Raises :class:`~laminar.errors.WorkerError` if it is invalid."""
    try:
        message: FromWorker = _ValueUnpickler(io.BytesIO(b64decode(line, validate=True))).load()
    except (ValueError, TypeError, KeyError, AttributeError, EOFError, pickle.PickleError) as error:
        raise errors.WorkerError(f"invalid worker message ({error}): {line[:80]!r}") from error
    return message


def encode_command(message: ToWorker) -> bytes:
    """Encode a command as one frame for a worker's standard input."""
    return encode_frame(pickle.dumps(message))


def read_command(source: BinaryIO) -> ToWorker | None:
    """Read the next command; returns None for :data:`EXIT_COMMAND` and at the end of the input."""
    payload = read_frame(source)
    return pickle.loads(payload) if payload else None
