"""What the runtime tells a file source about its job.

These are context variables, not arguments, so that they also reach a file source to which a user's
source delegates.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol, runtime_checkable

import pyarrow as pa

from laminar.checkpoint.inspection import records
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.records import Checkpoint
from laminar.errors import AlreadyExistsError, InputError
from laminar.flow.connectors.sources import EventTimes
from laminar.io.read.doubts import ORDERED, refusal
from laminar.io.read.plan import Rules
from laminar.state.snapshot import Json
from laminar.storage.store import Store

RULES_KEY: Final = "input rules"


class Outputs(NamedTuple):
    """Where the rows of a source go."""

    are_files: bool = False
    """Whether the rows reach a file or table sink with the types that the source gives them."""
    table: pa.Schema | None = None
    """The columns of that table."""
    texts: frozenset[str] = frozenset()
    """The text columns of the tables that the job writes to."""
    places: tuple[str, ...] = ()
    """The folders and tables that the rows reach, through any steps."""
    plain_folders: tuple[str, ...] = ()
    """The ``places`` that are not tables, and so may have an input in a subfolder."""
    is_filtered: bool = False
    """Whether a filter, a function or a stateful step may drop rows on their way."""
    store: str | None = None
    """The job's folder in its store."""
    needs_order: bool = False
    """Whether a step has no other order for the rows of a key than that of the source."""
    has_one_reader: bool = False
    """Whether the order of the files can affect a result, so that one worker reads them all."""
    time_columns: tuple[str, ...] = ()
    """See :attr:`.EventTimes.columns`."""
    excluded: dict[str, list[str]] | None = None
    """By watched folder, the subfolders that any run has written to. Planning adds to it."""
    ordered: frozenset[str] = frozenset()
    """The columns that a step orders by. A function in between may have converted them."""
    conditions: str = ""
    """The printed expressions of the filters that the rows reach."""

    def check_unordered(self, file: str, doubts: Mapping[str, str]) -> None:
        """Raise :class:`~laminar.errors.InputError` if a step orders one of these columns."""
        for name, doubt in doubts.items():
            comparison = rf"\({re.escape(name)} [<>]| [<>]=? {re.escape(name)}\)"
            if name in self.ordered or re.search(comparison, self.conditions):
                raise InputError(f"{file}: {refusal(name, doubt, ORDERED)}")


class FirstRun(NamedTuple):
    """What the source recorded when its job first started, and the rules of that release."""

    facts: Json = None
    rules: Rules = Rules.CURRENT
    outputs: Outputs = Outputs()
    available_now: bool = False
    """Whether this run is scheduled: the planned source must end with what it has now."""


FIRST_RUN: Final[ContextVar[FirstRun]] = ContextVar("first_run", default=FirstRun())  # noqa: B039


@contextmanager
def as_first_run(
    facts: Json,
    *,
    legacy: bool,
    outputs: Outputs = Outputs(),  # noqa: B008 - a value that never changes
    available_now: bool = False,
) -> Iterator[None]:
    """Plan file sources by the rules of the run that recorded ``facts``.

    A ``legacy`` job was started by release 0.1; its positions and keys depend on that release's
    file order and types.
    """
    text = json.dumps(facts)  # a user's source may have nested the facts in its own
    recorded = list(Rules)
    if facts is not None:
        recorded = [release for release in Rules if f'"{RULES_KEY}": {release.value}' in text]
    rules = Rules.RELEASE_0_1 if legacy else max(recorded, default=Rules.RELEASE_0_2)
    token = FIRST_RUN.set(FirstRun(facts, rules, outputs, available_now))
    try:
        yield
    finally:
        FIRST_RUN.reset(token)


def sources_prefix(job: str) -> str:
    """Starts the names of the objects that the sources of a job keep in its store."""
    return f"{job}/sources/"


@dataclass(frozen=True, slots=True)
class SourceContext:
    """Where one worker reads a source during one epoch. Its methods block."""

    store: Store
    job: str
    source: str
    restored: Mapping[str, Json]
    """The entries of all its splits in the restored checkpoint, including other workers'."""
    event_times: EventTimes | None = None
    """Given to a file source whose watermarks an operator uses."""

    @property
    def prefix(self) -> str:
        """Objects whose names start with this belong to the source."""
        return f"{sources_prefix(self.job)}{self.source}/"

    def agreed(self, name: str, value: bytes) -> bytes:
        """The value that the first worker has proposed under this name, in any run."""
        with suppress(AlreadyExistsError):
            self.store.create(self.prefix + name, value)
        return self.store.read(self.prefix + name).to_pybytes()

    def retained_positions(self) -> list[str] | None:
        """The positions in each restorable checkpoint, as JSON; None if one is unreadable."""
        found = [record for _, record in records(StoreLog(self.store, self.job))]
        if any(isinstance(record, str) for record in found):
            return None
        prefix, retained = f"{self.source}/", []
        for record in found:
            if isinstance(record, Checkpoint):
                own = [entry for key, entry in record.positions.items() if key.startswith(prefix)]
                retained.append(json.dumps(own))
        return retained


READING: Final[ContextVar[SourceContext | None]] = ContextVar("reading", default=None)
"""Set while a job reads a source."""


@runtime_checkable
class MeasurableSource(Protocol):
    """Optional for a source that can tell without reading whether it has new input."""

    def has_unread(self, positions: Mapping[str, Json], context: SourceContext) -> bool:
        """Whether the source had input after ``positions``, of all splits, when it was planned."""
