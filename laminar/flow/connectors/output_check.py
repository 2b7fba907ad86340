"""Compares a job's outputs with its store before a run, since either may have been restored.

Invariant: a job runs only if its log has every checkpoint that an output has rows of, and each
output has the last commit that the log knows of; or if the user has accepted the difference.

A transaction's name gives the log record of its checkpoint, so an output can tell how long the log
must be. Conversely, each checkpoint has a :class:`Receipt` for each sink's last commit. A table or
topic that jobs share also lists their :class:`Registration`, by which a job without a store finds
its own commits. The check reaches sinks through a context variable, so it also covers a sink to
which a user's sink delegates.
"""

from __future__ import annotations

import json
import platform
import re
import secrets
import time
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import Final, NamedTuple, Protocol, TypeGuard

import msgspec

from laminar.checkpoint.history import History, owner_of, read_history
from laminar.checkpoint.inspection import records
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.records import Checkpoint, Generation
from laminar.config import JobConfig
from laminar.errors import AlreadyExistsError, JobTakenError, OutputError
from laminar.flow.connectors.sink_context import SinkContext, sink_prefix
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.staging.sink import StagedSink
from laminar.io.commit.tables import Table
from laminar.io.output_options import OutputOptions
from laminar.model import CheckpointId, NodeId
from laminar.state.snapshot import Json
from laminar.storage.store import Store
from laminar.support.paths import is_uri

ALLOW_DUPLICATES_OPTION: Final = "allow_duplicates=True (--allow-duplicates)"

_TRANSACTION: Final = re.compile(r"(\d+)-.+-(\d+)")


class CommitId(NamedTuple):
    """The ``number``-th checkpoint of an epoch. Later commits compare greater."""

    epoch: int = 0
    number: int = 0

    @classmethod
    def of(cls, name: str) -> CommitId:
        """Parse a name that starts with ``EPOCH-WRITER-NUMBER``; :data:`NO_COMMIT` for others."""
        match = _TRANSACTION.match(name)
        return cls(int(match[1]), int(match[2])) if match else cls()

    @property
    def record(self) -> int:
        """The checkpoint's number in the log, where it follows the record of its epoch."""
        return self.epoch + self.number


NO_COMMIT: Final = CommitId()


class LastCommit(NamedTuple):
    """The latest commit that an output shows."""

    id: CommitId = NO_COMMIT
    writer: str = ""
    """Starts the name of one of its transactions, and is unique to a run; empty if unknown."""

    @classmethod
    def among(cls, names: Iterable[str]) -> LastCommit:
        """The latest of the names that start with ``EPOCH-WRITER-NUMBER``."""
        commits = (cls(CommitId.of(name), name.rpartition("-")[0]) for name in names)
        return max(commits, default=cls())


class Receipt(NamedTuple):
    """A commit that has published rows."""

    commit: CommitId
    output: str
    """Identifies the output's location."""
    writers: tuple[str, ...] = ()
    """Each publishes its part on its own. Named as in a folder's marks, or as a table's slots."""

    def merged(self, others: Iterable[Receipt]) -> Receipt:
        """The latest commit to this output, with all its writers. Earlier commits are complete."""
        receipts = [self, *(other for other in others if other.output == self.output)]
        commit = max(receipt.commit for receipt in receipts)
        latest = (receipt.writers for receipt in receipts if receipt.commit == commit)
        return Receipt(commit, self.output, tuple(sorted(set(chain.from_iterable(latest)))))


class CheckedSink(Protocol):
    """A built-in sink, which notices if its output loses commits."""

    def receipt_for(self, prepared: Sequence[Json], *, is_restored: bool = False) -> Receipt:
        """For the latest of these transactions that publishes rows, or for :data:`NO_COMMIT`.

        The pending rows of restored transactions count too, since the recovery publishes them.
        """


def is_checked(sink: object) -> TypeGuard[CheckedSink]:
    """False for a user's sink, even if it forwards attributes: its transactions may be its own."""
    return type(sink).__module__.startswith("laminar.") and hasattr(sink, "receipt_for")


def receipt_prefix(sink: str) -> str:
    """Followed by a worker's index, this is the key of a receipt among a checkpoint's positions."""
    return f"receipt:{sink}:"


class Registration(NamedTuple):
    """Says which job writes to a shared output under ``identity``."""

    job: str
    """A digest of the job's name and sources."""
    store: str
    """A digest of the store's location; up to 0.7.0, empty for the sources of users."""
    identity: str = ""

    def __str__(self) -> str:
        return "-".join(self)

    @classmethod
    def among(cls, names: Iterable[str]) -> list[Registration]:
        """The inverse of ``str``, which ignores other names."""
        found = (re.fullmatch(r"(\w+)-(\w*)-(\w+)", name) for name in names)
        return [cls(*match.groups()) for match in found if match]


class SharedOutput(Protocol):
    """A table or topic, to which several jobs may write. Methods block."""

    def last_commit(self, identity: str) -> LastCommit:
        """The latest commit that the sink with this identity has begun."""

    def has_rows(self) -> bool:
        """False if the output was emptied, so that a job can start over."""

    def registrations(self) -> list[Registration]:
        """The registrations of all jobs."""

    def register(self, added: Registration, removed: Sequence[Registration]) -> None:
        """Change the registrations, durably."""


@dataclass(slots=True)
class JobCheck:
    """The check of all outputs for one run. Nothing is written before :meth:`settle`."""

    store: Store
    job: str
    history: History
    registrations: Sequence[Registration]
    """That of release 0.6, followed by more exact ones; see :mod:`..control.job_identity`."""
    is_committed: bool
    """Whether the transactions of the last checkpoint are known to be published."""
    has_merged_records: bool
    """Whether an early release ran last, which could commit several checkpoints in one record."""
    is_from_0_7: bool
    """Whether release 0.7.0 or an earlier one ran last."""
    is_finished: bool
    """Whether the job will never write again."""
    workers: int
    allow_duplicates: bool
    open_table: Callable[[OutputOptions], Table]
    """Reuses the tables that were opened to plan the sources."""
    notes: list[str] = field(default_factory=list)
    writes: list[Callable[[], None]] = field(default_factory=list)
    ahead: CommitId = NO_COMMIT
    """The latest commit of an output that the log lacks."""

    @contextmanager
    def planning(self, name: str, sink: object) -> Iterator[None]:
        """Offer the check to the sink of this name."""
        may_drop_rows = isinstance(sink, StagedSink) and bool(
            sink.rejected or (sink.changes and sink.changes.deleted)
        )
        requires_rows = self.is_finished and not may_drop_rows
        token = OUTPUT_CHECK.set(OutputCheck(self, name, not is_checked(sink), requires_rows))
        try:
            yield
        finally:
            OUTPUT_CHECK.reset(token)

    def settle(self) -> int:
        """Record what was accepted. Returns the number of the log's newest record.

        The log continues beyond all commits of the outputs. Otherwise the job would use an epoch
        again, and a table would take its commits for repetitions and skip them.
        """
        for write in self.writes:
            write()
        log, history = StoreLog(self.store, self.job), self.history
        if self.ahead == NO_COMMIT:
            return history.newest
        taken = JobTakenError(f"another process has started the job {self.job!r} meanwhile")
        if read_history(log).newest != history.newest:
            raise taken
        generation = Generation(
            job=self.job,
            coordinator=NodeId("supervisor"),
            incarnation=secrets.token_hex(8),
            nodes=(),
            vnodes=history.checkpoint.vnodes if history.checkpoint else JobConfig().vnodes_max,
            restores=history.restores,
            ids_after=CheckpointId(history.ids_after),
            oldest=history.oldest,
            created_at=time.time(),
            reason="an output was ahead of the store",
        )
        number = max(self.ahead.record, history.newest) + 1
        try:
            log.append(number, generation)
        except AlreadyExistsError as error:
            raise taken from error
        return number


@dataclass(frozen=True, slots=True)
class OutputCheck:
    """The check of one sink. Its methods block, and raise :class:`~laminar.errors.OutputError`."""

    run: JobCheck
    sink: str
    is_wrapped: bool
    """Whether checkpoints have the transactions of a user's or a staged sink, and no receipts."""
    requires_rows: bool
    """Whether an emptied output counts as missing. Consumers may take an unfinished job's rows."""

    @property
    def transactions(self) -> Sequence[Json]:
        """The sink's transactions in the last checkpoint."""
        checkpoint = self.run.history.checkpoint
        return [*filter(None, checkpoint.transactions.get(self.sink, ()))] if checkpoint else []

    @property
    def predates_receipts(self) -> bool:
        """Whether the last checkpoint is of release 0.5 or earlier, or lacks this sink."""
        return self.run.history.checkpoint is not None and not (self.receipts() or self.is_wrapped)

    def expected(self, sink: CheckedSink) -> Receipt | None:
        """The last commit to the sink's output that is known to have completed."""
        output, receipts = sink.receipt_for([]).output, self.receipts()
        if all(receipt.output != output for receipt in receipts):  # a new location
            return None
        last = sink.receipt_for(self.transactions if self.run.is_committed else []).merged(receipts)
        return None if last.commit == NO_COMMIT else last

    def check_not_ahead(
        self, output: object, last: LastCommit, *, is_predecessor: bool = False, hint: str = ""
    ) -> None:
        """Refuse an output whose ``last`` commit the store does not know.

        With ``is_predecessor``, that commit is of a job whose files this one has replaced.
        """
        run = self.run
        if self._is_logged(last.id) and not self._is_from_another_copy(last):
            return
        if not is_predecessor:
            self.require_consent(output, hint)
        self._remember(last.id)
        run.ahead = max(run.ahead, last.id, key=lambda commit: commit.record)

    def check_shared(self, output: SharedOutput, *, is_remote: bool) -> str | None:
        """Check the commits of this job under any identity. Returns its own, if it has one."""
        identity = self.context(self.sink).stored_identity()
        if identity is not None:
            last = output.last_commit(identity)
            if self.requires_rows and last.id != NO_COMMIT and not output.has_rows():
                raise self.missing_output(output)
            if all(receipt.commit < last.id for receipt in self.receipts()):  # else not ahead
                self.check_not_ahead(output, last)
        if self.run.is_finished:
            return identity
        own, known = self._registrations(identity, is_remote=is_remote), output.registrations()
        lost = self._predecessors(identity, own, known)
        if _have_rows(lost, output):
            self.require_consent(output, ". If this is another job, give it another name")
        replaced = {identity, *lost}
        removed = [entry for entry in known if entry.identity in replaced and entry not in own]
        if removed or not own.issubset(known):
            self.run.writes.append(partial(self._register, output, own, removed))
        return identity

    def _predecessors(
        self, identity: str | None, own: set[Registration], known: Sequence[Registration]
    ) -> set[str]:
        """The identities under which this job has registered with other stores."""
        run, jobs = self.run, {entry.job for entry in own}
        # A store that replaces this one removes its registration. Release 0.5 made none.
        is_current = self.predates_receipts or any(entry.identity == identity for entry in known)
        if run.history.checkpoint is not None and identity and is_current:
            return set()
        alike = [entry for entry in known if entry.job in jobs and entry.identity != identity]
        if not alike:
            return set()
        # Another pattern is another source, which the first registration does not show.
        exact = {entry.job for entry in run.registrations[1:]}
        others = {entry.identity for entry in known if entry.job not in jobs}
        others -= {entry.identity for entry in alike if entry.job in exact}
        stores = {entry.store for entry in own}
        others -= {entry.identity for entry in alike if entry.store in stores}
        return {entry.identity for entry in alike} - others - self._identities()

    def _registrations(self, identity: str | None, *, is_remote: bool) -> set[Registration]:
        # Several machines may each have a store of this path, and write to one output.
        is_local_store = is_remote and not is_uri(str(self.run.store))
        host = f"{zlib.crc32(platform.node().encode()):08x}" if is_local_store else ""
        return {
            Registration(entry.job, entry.store + host, identity or "")
            for entry in self.run.registrations
        }

    def _register(
        self, output: SharedOutput, own: Iterable[Registration], removed: Sequence[Registration]
    ) -> None:
        identity = self.context(self.sink).identity()
        for entry in sorted(own):
            output.register(entry._replace(identity=identity), removed)
            removed = ()

    def context(self, sink: str) -> SinkContext:
        """Where the job's sink of this name keeps its objects."""
        return SinkContext(self.run.store, sink_prefix(self.run.job, sink), 0, 1, 0)

    def _identities(self) -> set[str | None]:
        """The identities of all sinks that the job has had: several may write to one output."""
        names = self.run.store.names(sink_prefix(self.run.job, "").removesuffix("/"))
        sinks = (name.split("/")[-2] for name in names if name.endswith("/id"))
        return {self.context(sink).stored_identity() for sink in sinks}

    def _is_logged(self, commit: CommitId) -> bool:
        run = self.run
        if commit.record <= run.history.newest:
            return True
        log = StoreLog(run.store, run.job)
        newest = max(log.numbers(), default=0)  # an overlapping run may have added records
        if not commit.epoch <= newest < commit.record:
            return commit.record <= newest
        return run.has_merged_records or owner_of(log)[1] > commit.epoch

    def _is_from_another_copy(self, last: LastCommit) -> bool:
        """Whether another copy of the store has given this log's numbers to other checkpoints."""
        if self.is_wrapped or last.writer in json.dumps(self.transactions):
            return False
        if any(receipt.commit == last.id for receipt in self.receipts()):
            return False
        if self.has_marker(self.marker("known", last.id)):
            return False
        retained = dict(records(StoreLog(self.run.store, self.run.job)))
        if any(isinstance(record, str) for record in retained.values()):  # unreadable
            return False
        is_known = any(  # an overlapping run may have added records
            isinstance(record, Checkpoint) and last.writer in json.dumps(record.transactions)
            for record in retained.values()
        )
        if self.run.is_from_0_7 and (is_known or _migrates_as_known(last.id, retained)):
            self._remember(last.id)
            return False
        return not is_known

    def marker(self, kind: str, commit: CommitId) -> str:
        """The name of an empty object in the store that says something about a commit."""
        return f"{sink_prefix(self.run.job, self.sink)}{kind}-{commit.epoch}-{commit.number}.commit"

    def has_marker(self, marker: str) -> bool:
        """Whether the store has this :meth:`marker`."""
        return marker in self.run.store.names(marker)

    def location_of(self, marker: str) -> str:
        """Where the user creates a marker of the store."""
        return f"{str(self.run.store).rstrip('/')}/{marker}"

    def _remember(self, commit: CommitId) -> None:
        """Record a commit of the output that the job continues after, but has no receipt for."""
        self.run.writes.append(partial(self.run.store.create, self.marker("known", commit), b""))

    def receipts(self) -> list[Receipt]:
        """The sink's receipts in the last checkpoint."""
        checkpoint = self.run.history.checkpoint
        positions = checkpoint.positions if checkpoint else {}
        keys = (key for key in positions if key.startswith(receipt_prefix(self.sink)))
        return [msgspec.convert(positions[key], Receipt) for key in keys]

    def require_consent(self, output: object, hint: str = "") -> None:
        """Refuse an output with rows that the store lacks, unless the run allows duplicates."""
        job, store = self.run.job, self.run.store
        problem = f"{output} has rows of the job {job!r} that its store {store} has no record of"
        if self.run.is_finished:
            raise OutputError(f"{problem}, and the job has already finished: {START_OVER}")
        if not self.run.allow_duplicates:
            raise OutputError(
                f"{problem}: the store is missing, or an older copy. Put the latest store back; or "
                f"run once with {ALLOW_DUPLICATES_OPTION}, which may write those rows again but "
                f"loses none; or {START_OVER}{hint}"
            )
        self.run.notes.append(f"warning: {problem}: they may now be written again")

    def lacks_rows(
        self, output: object, marker: str, cause: str = "the output is missing, or an older copy"
    ) -> OutputError:
        """The error for an output that is behind the store. ``marker`` accepts the loss."""
        if self.run.is_finished:
            return self.missing_output(output)
        return OutputError(
            f"{output} lacks rows that the job {self.run.job!r} has written: {cause}. Put the "
            "latest output back; or, to write all rows again, use a new store and run once with "
            f"{ALLOW_DUPLICATES_OPTION}; or, to continue without those rows, create the empty file "
            f"{marker}"
        )

    def missing_output(self, output: object) -> OutputError:
        """Like :meth:`lacks_rows`, for a job that cannot continue."""
        return OutputError(
            f"{output} lacks rows that the job {self.run.job!r} has written, and the job has "
            f"already finished. Put the output back, or {START_OVER}"
        )


def _migrates_as_known(commit: CommitId, retained: Mapping[int, object]) -> bool:
    """Releases up to 0.7.0 wrote no markers, so only their log can show a foreign commit."""
    for number, record in retained.items():
        has_accepted = isinstance(record, Generation) and not record.nodes
        if has_accepted and number > commit.record:
            return True
    return all(number > commit.epoch for number in retained)


def _have_rows(identities: Iterable[str], output: SharedOutput) -> bool:
    """Whether any of them has committed, unless the output was emptied since."""
    commits = (output.last_commit(identity).id for identity in identities)
    return any(commit != NO_COMMIT for commit in commits) and output.has_rows()


OUTPUT_CHECK: Final[ContextVar[OutputCheck | None]] = ContextVar("output_check", default=None)
"""Set while a job plans a sink."""
