"""Messages between the driver of a SQL job and its workers.

::

    worker → driver   Ready; Report, periodically; LinkFailure; Rows; StageDone; Failure
    driver → worker   Assignment; then each Stage, once all workers have finished the one before

A worker's messages are JSON lines. The driver's are pickled, like the functions in them.
"""

from __future__ import annotations

import json
import pickle
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, TypeAlias

import msgspec

from laminar import errors
from laminar.io.target import File
from laminar.query.job import QueryPlan
from laminar.query.plan.stages import Stage
from laminar.repartition.protocol import Ready, WorkerProgress
from laminar.repartition.spec import JobSpec


@dataclass(frozen=True, slots=True)
class Assignment:
    """The job, and the addresses of the workers that run it, by node id."""

    spec: JobSpec
    plan: QueryPlan
    peers: dict[str, str]
    run_id: str
    place: Path | str | None
    """Where the result is written; None to send it as :class:`Rows`."""


@dataclass(frozen=True, slots=True)
class Report:
    """The worker's totals, and its output so far in the stage that it runs or ran last."""

    progress: WorkerProgress
    stage: int
    rows: int
    size_bytes: int
    spilled_bytes: int


@dataclass(frozen=True, slots=True)
class LinkFailure:
    """See :func:`~laminar.hosting.link_reports.report_links`."""

    peer: str
    reason: str
    lost: bool


@dataclass(frozen=True, slots=True)
class Rows:
    """The next bytes of a task's result, which is an Arrow IPC stream."""

    task: int
    data: bytes


@dataclass(frozen=True, slots=True)
class StageDone:
    """Follows the stage's last :class:`Report`. Only the last stage writes files."""

    files: tuple[File, ...] = ()
    schema: str = ""
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Failure:
    """The name of a class in :mod:`laminar.errors`, and its message."""

    kind: str
    message: str

    def error(self) -> errors.LaminarError:
        """The exception for the caller; classes with further arguments become ``WorkerError``."""
        kind = getattr(errors, self.kind, errors.WorkerError)
        known = errors.JobError | errors.ConfigError | errors.SpillError
        error: errors.LaminarError = (kind if issubclass(kind, known) else errors.WorkerError)(
            self.message
        )
        return error


FromWorker: TypeAlias = Ready | Report | LinkFailure | Rows | StageDone | Failure
ToWorker: TypeAlias = Assignment | Stage

PEER_FAILURE: Final = "RemoteError"
"""The kind of a failure that a lost worker or link has caused."""

_KINDS: Final[dict[str, type[FromWorker]]] = {
    "Ready": Ready,
    "Report": Report,
    "LinkFailure": LinkFailure,
    "Rows": Rows,
    "StageDone": StageDone,
    "Failure": Failure,
}
"""By wire tag, which does not change with the name of a class."""
_TAGS: Final = {kind: tag for tag, kind in _KINDS.items()}


def encode_report(message: FromWorker) -> bytes:
    """One line. Not ``msgspec.json``, which refuses the surrogates of undecodable file names."""
    return json.dumps([_TAGS[type(message)], msgspec.to_builtins(message)]).encode() + b"\n"


def decode_report(line: bytes) -> FromWorker:
    """Raises :class:`~laminar.errors.WorkerError`."""
    try:
        name, body = json.loads(line)
        message: FromWorker = msgspec.convert(body, _KINDS[name])
    except (ValueError, KeyError, TypeError) as error:
        raise errors.WorkerError(f"invalid worker message ({error}): {line[:80]!r}") from error
    return message


def encode_command(message: ToWorker) -> bytes:
    """The length of the pickle on a line, and the pickle."""
    data = pickle.dumps(message)
    return b"%d\n%b" % (len(data), data)


def read_command(source: BinaryIO) -> ToWorker | None:
    """The next command; None once the driver has closed the pipe."""
    size = int(source.readline() or 0)
    data = source.read(size)
    return pickle.loads(data) if size and len(data) == size else None
