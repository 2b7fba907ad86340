"""One attempt of a batch job: assigns splits, and accounts for the workers' reports."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import accumulate

import anyio.to_thread

from laminar.batch.events import log_new_events
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.skew import skew_notes
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.hosts import unresponsive_s
from laminar.batch.summary import OnProgress, Snapshot, Summary, WorkerProgress
from laminar.errors import JobError, RemoteError, ResumeError
from laminar.hosting.supervisor import Exited, Unresponsive
from laminar.io.commit.output import Output
from laminar.io.location import display_name
from laminar.io.read.plan import Plan, Split, pack
from laminar.io.target import File
from laminar.repartition import protocol
from laminar.repartition.coordinator.checkpoints import ResumeCheckpoints
from laminar.repartition.coordinator.loss_summary import Losses
from laminar.repartition.coordinator.preparation import Preparation
from laminar.repartition.coordinator.stages import ShuffleStages
from laminar.repartition.coordinator.stragglers import Stragglers
from laminar.repartition.coordinator.worker_slots import Member, ShufflePool, SlotEvent
from laminar.repartition.manifest import Manifest
from laminar.repartition.placement import owned
from laminar.repartition.protocol import Assignment, CheckpointCompleted, Done, Finished, Work
from laminar.repartition.scheduler import (
    Counts,
    Finish,
    GiveUp,
    Order,
    Read,
    Received,
    Replace,
    Scheduler,
)
from laminar.repartition.seeded.numbering import in_path_order


class Run:
    """The coordinator's state during a run."""

    def __init__(
        self,
        request: PlanRequest,
        output: Output,
        run_id: str,
        started: float,
        pool: ShufflePool,
        on_progress: OnProgress | None,
        before: Manifest | None,
        monitor: Monitor | None,
    ) -> None:
        self.files = {file.name: file for file in request.files}
        """The finished files, by name."""
        self._spec = request.spec
        self._request = request
        self._output = output
        self._before = before
        self._checkpoints = ResumeCheckpoints(request, started, output.save)
        self._run_id = run_id
        self._started = started
        self._pool = pool
        self._on_progress = on_progress
        self._plan: Plan | None = None
        """The plan for progress reports; excludes splits that an earlier run completed."""
        self._packs: list[tuple[Split, ...]] = []
        """The scheduler's units of work."""
        self._stragglers = Stragglers(())
        self._progress: list[WorkerProgress | None] = [None] * request.spec.workers
        self._losses = Losses()
        self._preparation = Preparation(request, pool, self._losses, self.show)
        self._first_rows = [0]
        """In a random shuffle: the number of each pack's first row, and then the row count."""
        self._samples: list[tuple[int, Mapping[str, int]]] = []
        """The key sample of each worker; see ``skew``."""
        self._phase = "starting"
        self._monitor, self._logged = monitor, 0
        self._stages = ShuffleStages(request.spec)
        self._written: dict[int, list[File]] = defaultdict(list)
        """By worker."""
        pool.supervisor.on_warning = self.warn

    async def plan(self, open_output: Callable[[], object]) -> Plan:
        """Plan the job, while the output is opened."""
        self.show("starting")
        plan = await self._preparation.plan(open_output)
        return plan if self._spec.seed is None else in_path_order(plan)

    async def through(self, plan: Plan) -> None:
        """Run the job until every worker has finished its files."""
        self._plan = plan
        self._packs = list(pack(plan.splits, self._request.readers))
        sizes_bytes = [sum(split.size_bytes for split in pack) for pack in self._packs]
        self._stragglers = Stragglers(sizes_bytes)
        if self._before is not None:
            self._before.check_plan(plan)
            await self._delete_begun(range(self._spec.partitions))
        if self._spec.seed is not None:
            scheduler = await self._number_rows(plan)
        elif self._before is not None:
            scheduler = self._resume(plan, self._before)
        else:
            scheduler = self._scheduler(plan, (), {})
        self._stages.planned(sum(map(scheduler.owes, range(len(self._packs)))), self._seconds)
        self.show("shuffling")
        self._pool.supervisor.watching = True
        begun = self._begun()
        for member in self._pool.slots:
            if member.address:
                await member.send(self._assignment(member, plan, begun))
        await self._carry_out(scheduler.begin())
        while not scheduler.done:
            member, message = await self._pool.receive()
            if isinstance(message, protocol.Ready):
                member.address = message.address
                await member.send(self._assignment(member, plan, self._begun(), scheduler.reads))
            await self._carry_out(self._take(scheduler, member, message))
            await self._carry_out(self._recall_if_straggling(scheduler, member, message))
            await self._carry_out(await self._checkpoints.next(plan, scheduler, self.files))
        # A lost worker leaves files of spread partitions, and may have kept writing.
        if self._losses.count:
            await self._delete_begun(range(self._spec.partitions))
        self._check_counts(plan, scheduler)

    def _scheduler(
        self, plan: Plan, saved: Sequence[Received], rows: Mapping[int, int]
    ) -> Scheduler:
        absent = [member.number for member in self._pool.slots if not member.address]
        workers = self._spec.workers
        return Scheduler(len(self._packs), workers, saved, rows, absent, plan.layout.readers)

    def _resume(self, plan: Plan, before: Manifest) -> Scheduler:
        """Schedule the rows that are not in the finished files."""
        scheduler = self._scheduler(plan, before.received, before.rows)
        due: list[Split] = []
        for number, splits in enumerate(self._packs):
            if scheduler.owes(number):
                due += splits
        self._plan = replace(
            plan,
            rows=None if plan.rows is None else sum(split.rows or 0 for split in due),
            size_bytes=sum(split.size_bytes for split in due),
        )
        return scheduler

    async def _number_rows(self, plan: Plan) -> Scheduler:
        """Schedule a random shuffle. Even its last unfinished shard needs all of the input."""
        self._phase = "counting"
        rows = await self._preparation.count(plan.layout, self._packs)
        if self._before is not None and rows != self._before.rows:
            raise ResumeError("the row counts of the input have changed")
        self._first_rows = list(accumulate(map(rows.__getitem__, sorted(rows)), initial=0))
        self._plan = replace(plan, rows=self._first_rows[-1])
        return self._scheduler(plan, (), rows)

    def _work(self, read: Read) -> Work:
        splits = self._packs[read.split]
        if self._spec.seed is None:
            return Work(read, splits)
        return Work(read, splits, (self._first_rows[read.split], self._first_rows[read.split + 1]))

    def _begun(self) -> Counts:
        """The rows of each partition that has a finished file."""
        begun: Counter[int] = Counter()
        for file in self.files.values():
            begun[file.partition] += file.rows
        return begun

    def _assignment(self, to: Member, plan: Plan, begun: Counts, since: int = 0) -> Assignment:
        members = self._pool.slots
        partitions = owned(to.number, self._spec.partitions, self._spec.workers)
        return Assignment(
            self._spec,
            plan.layout,
            self._request.place,
            self._run_id,
            tuple(member.address for member in members),
            tuple(member.incarnation for member in members),
            since,
            {partition: begun[partition] for partition in partitions if partition in begun},
            self._first_rows[-1],
        )

    def _take(self, scheduler: Scheduler, member: Member, message: SlotEvent) -> Iterable[Order]:
        """Handle a worker's message and return the resulting orders."""
        by = member.number
        self._time(by, message)
        match message:
            case WorkerProgress():
                self._progress[by] = message
                self.show("shuffling")
            case CheckpointCompleted(files):
                self.files |= {file.name: file for file in files}
                scheduler.checkpoint_completed(by)
            case Finished(files):
                self.files |= {file.name: file for file in files}
                self._samples.append((message.sampled_rows, message.sampled_keys))
                scheduler.finished(by)
            case protocol.Failure(kind=RemoteError.__name__):
                member.process.kill(f"failed: {message.message}")
            case protocol.Failure():
                raise protocol.error_of(message, member.name)
            case protocol.LinkFailing() | protocol.Unreachable():
                self._pool.link_failed(member, message)
            case protocol.Notice(text):
                self.warn(text)
            case Unresponsive():
                self.show()
            case Exited(reason=reason):
                self._losses.add(reason, self._progress[by])
                self._progress[by] = None
                return scheduler.lost(by, with_machine=member.process.is_machine_lost)
            case protocol.Ready(address):
                return scheduler.joined(by, member.incarnation, address)
            case _:
                return _orders(scheduler, by, message)
        return ()

    def _time(self, by: int, message: SlotEvent) -> None:
        if isinstance(message, CheckpointCompleted | Finished):
            self._written[by] += message.files
        if isinstance(message, Done):
            self._stages.read_done(by, message, self._seconds)
        elif isinstance(message, Finished):
            self._stages.finished(by, message, self._written[by], self._seconds)
        elif isinstance(message, Exited):
            self._stages.interrupted(by, self._seconds, is_lost=True)

    def _recall_if_straggling(
        self, scheduler: Scheduler, member: Member, message: SlotEvent
    ) -> list[Order]:
        """Time the reads of the worker that just reported, and recall them if it straggles."""
        by, now = member.number, time.perf_counter()
        if isinstance(message, Done):
            self._stragglers.done(by, message.read, now)
        self._stragglers.observe(by, scheduler.reading(by), now)
        orders = scheduler.recall(by) if self._stragglers.is_overdue(by, now) else []
        if orders:
            self._stragglers.recalled(by)
            self._stages.interrupted(by, self._seconds, is_lost=False)
            self._losses.messages.append(
                f"{member.name} is slow to read or to send; others take over its splits"
            )
        return orders

    async def _carry_out(self, orders: Iterable[Order]) -> None:
        for number, order in orders:
            if isinstance(order, Read):
                splits = self._packs[order.split]
                self._losses.reads(order.split, splits)
                self._stages.read_assigned(number, order, self._seconds)
                await self._pool.slots[number].send(self._work(order))
            elif isinstance(order, Replace):
                self._losses.replaced(sum(len(self._packs[again]) for again in order.again))
                spread = self._plan.layout.spread if self._plan else ()
                partitions = set(owned(number, self._spec.partitions, self._spec.workers))
                await self._delete_begun(partitions.difference(spread))
                self.show("shuffling")
                await self._pool.start(number)
            elif isinstance(order, GiveUp):
                suspects = () if order.split is None else self._packs[order.split]
                raise self._losses.too_many_losses(suspects)
            else:
                if isinstance(order, Finish):
                    self._stages.finishing(number, self._seconds)
                await self._pool.slots[number].send(order)

    async def _delete_begun(self, partitions: Container[int]) -> None:
        await anyio.to_thread.run_sync(self._output.delete_begun, partitions, frozenset(self.files))

    def _check_counts(self, plan: Plan, scheduler: Scheduler) -> None:
        """Fail the job unless the planned, read and written row counts match."""
        read = sum(scheduler.rows.values())
        written = sum(file.rows for file in self.files.values())
        if written != read or (plan.rows is not None and read != plan.rows):
            raise JobError(
                f"row count mismatch: {plan.rows or read:,} in the files, {read:,} read, "
                f"{written:,} written; nothing was published"
            )

    def warn(self, text: str) -> None:
        """Show a warning now, and in the summary."""
        self._losses.warn(text)
        self.show()

    def show(self, phase: str = "") -> None:
        """Log new events, and pass a snapshot to the progress callback and the monitor."""
        self._phase = phase or self._phase
        self._logged = log_new_events(self._losses.messages, self._logged)
        if self._on_progress is not None:
            self._on_progress(self.record())
        elif self._monitor is not None and self._monitor.is_watched:
            self.record()

    @property
    def _seconds(self) -> float:
        return time.perf_counter() - self._started

    def record(self) -> Snapshot:
        """Take a snapshot, and give it to the monitor."""
        plan, seconds = self._plan, self._seconds
        rows = plan.rows if plan else None
        snapshot = Snapshot(
            phase=self._phase,
            seconds=seconds,
            rows_total=None if rows is None else rows + self._losses.rows_again,
            bytes_total=plan.size_bytes + self._losses.bytes_again if plan else 0,
            files=plan.files if plan else 0,
            workers=tuple(self._progress),
            pids=tuple(member.process.pid for member in self._pool.slots),
            silent_s=tuple(map(unresponsive_s, self._pool.slots)),
            lost=tuple(self._losses.progress),
            losses=tuple(self._losses.messages),
            rows_saved=self._checkpoints.rows,
            all_stages=self._stages.progress.stages(seconds),
            timeline=self._stages.progress.timeline,
        )
        if self._monitor is not None:
            self._monitor.record(snapshot)
        return snapshot

    @property
    def schema(self) -> str:
        """The schema of the rows that are written; see ``schema.pack_schema``."""
        return self._plan.layout.schema if self._plan else ""

    def summary(self) -> Summary:
        """The summary of a published job."""
        rows = sum(file.rows for file in self.files.values())
        seconds = self._seconds
        progress = [*self._losses.progress, *filter(None, self._progress)]
        return Summary(
            rows=rows,
            seconds=seconds,
            rows_per_second=rows / seconds,
            bytes_shuffled=sum(report.bytes_held for report in progress),
            bytes_sent=sum(report.bytes_sent for report in progress),
            bytes_written=sum(file.size_bytes for file in self.files.values()),
            workers=self._spec.workers,
            partitions=self._spec.partitions,
            peak_rss_bytes=max(report.peak_rss_bytes for report in progress),
            output=display_name(self._spec.out),
            create_table=self._plan.create_table if self._plan else None,
            threads=self._spec.threads,
            bytes_unencoded=sum(report.bytes_unencoded for report in progress),
            notes=(
                *(self._plan.notes if self._plan else ()),
                *skew_notes(self._samples, self._spec),
                *(self._before.notes() if self._before else ()),
                *self._losses.warnings,
                *self._losses.notes(),
            ),
        )


def _orders(scheduler: Scheduler, by: int, message: SlotEvent) -> Iterable[Order]:
    """Pass a report of worker ``by`` to the scheduler and return the resulting orders."""
    match message:
        case Done(read):
            return scheduler.read(by, read)
        case protocol.Received(whole):
            return scheduler.received(by, whole)
        case protocol.Forgot(lost, reads, partly):
            return scheduler.forgot(by, lost, reads, partly)
        case protocol.Readmitted(back, incarnation):
            return scheduler.readmitted(by, back, incarnation)
        case protocol.CheckpointStarted(partly):
            scheduler.checkpoint_started(by, partly)
    return ()
