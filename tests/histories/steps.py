"""The vocabulary of histories: targets, jobs, faults and steps. All are plain values."""

from dataclasses import dataclass, fields
from typing import Literal, NamedTuple

DAYS = ("mon", "tue")


class Row(NamedTuple):
    id: int
    amount: float
    version: int
    """The version of the code that computed the row; 0 in the input."""


class Violation(AssertionError):
    def __init__(self, invariant, details):
        super().__init__(f"{invariant}: {details}")
        self.invariant = invariant


class _Value:
    def __repr__(self):
        """Leaves out the defaults, so that a trace is short and can be pasted into a test."""
        given = [field.name for field in fields(self) if getattr(self, field.name) != field.default]
        arguments = ", ".join(f"{name}={getattr(self, name)!r}" for name in given)
        return f"{type(self).__name__}({arguments})"


@dataclass(frozen=True, repr=False)
class Target(_Value):
    format: Literal["parquet", "delta", "iceberg", "sqlite", "postgres", "function"] = "parquet"
    """The last three are only for streams. The function writes to SQLite."""
    in_bucket: bool = False
    is_partitioned: bool = False
    """Whether the rows are partitioned by day."""
    has_sibling: bool = False
    """Whether the parent folder has another output, and is read as a whole too."""
    has_key: bool = False
    """Whether a stream keeps the last change of each id."""

    @property
    def is_table(self):
        return self.format != "parquet"


@dataclass(frozen=True, repr=False)
class BatchJob(_Value):
    kind: str
    """A key of ``programs.BATCH_KINDS``."""
    mode: Literal["create", "overwrite", "append", "replace written", "replace named"]
    day: str = "mon"
    """The job copies the input rows of this day."""
    day_from: Literal["global", "argv", "clock"] = "global"
    """How a function learns the day. Only the name of the run reveals a ``clock``'s day."""
    version: int = 0
    resume: bool | str = False
    partitions: int = 4
    workers: int = 1
    table_out: str | None = None
    """For a table, the subfolder that is passed as ``out``."""
    has_stray_rows: bool = False
    """Whether ``replace named`` names another day than the rows have."""


@dataclass(frozen=True, repr=False)
class StreamJob(_Value):
    version: int = 0
    has_fractions: bool = False
    """Whether the code adds 0.75 to the amounts, which changes their type."""
    workers: int = 1
    allow_duplicates: bool = False
    """Whether the job is told to continue although its sink is ahead of its store."""
    kind = "stream"

    @property
    def fraction(self):
        return 0.75 if self.has_fractions else 0


@dataclass(frozen=True, repr=False)
class Fault(_Value):
    """Strikes after ``index`` operations of ``phase`` have passed; see ``gate.phases_begun``."""

    action: Literal["pause", "kill", "fail", "outage"]
    """``fail`` fails one operation, and ``outage`` all later ones too."""
    phase: Literal["any", "call", "saved", "publish", "table"]
    index: int = 0


@dataclass(frozen=True, repr=False)
class Start(_Value):
    """Starts a run, and waits until it ends, pauses, or needs a lock of a paused run."""

    job: BatchJob | StreamJob
    fault: Fault | None = None


@dataclass(frozen=True, repr=False)
class Continue(_Value):
    """Continues the run that has been paused for the longest time, if there is one."""

    fault: Fault | None = None


@dataclass(frozen=True, repr=False)
class FinishAll(_Value):
    """Continues the paused runs in turn, until all have ended."""


class Change:
    """Changes the world by calling the method ``name`` of the scenario."""

    def __init__(self, name, *arguments):
        self.name, self.arguments = name, arguments

    def __repr__(self):
        return f"Change({', '.join(map(repr, (self.name, *self.arguments)))})"


class History(NamedTuple):
    target: Target
    steps: list[Start | Continue | FinishAll | Change]

    @property
    def is_stream(self):
        return any(isinstance(step, Start) and step.job.kind == "stream" for step in self.steps)
