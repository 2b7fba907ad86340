"""Checkpoint coordinator: selects the participants, and triggers and commits checkpoints.

Pure: its inputs are node reports, node losses, write results and the time; its outputs are records
to append and orders for the nodes. Invariants:

- One record, a ``Generation``, defines the nodes that send barriers, acknowledge checkpoints and
  own the vnodes. No epoch, commit or job end is announced before its record is durable.
- A checkpoint is committed, as one record, once every node of its epoch has saved its snapshot.
- Epoch and checkpoint ids are never reused, even after failures.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final

from laminar.checkpoint.history import History
from laminar.checkpoint.messages import Orders, Report
from laminar.checkpoint.records import Checkpoint, Finished, Generation, Record
from laminar.config import JobConfig
from laminar.model import CheckpointId, Epoch, NodeId
from laminar.state.snapshot import ChunkRef, Json

_NONE: Final = CheckpointId(0)


@dataclass(slots=True)
class _Running:
    """The epoch of the newest ``Generation``."""

    number: Epoch
    incarnations: dict[NodeId, str]
    """The incarnation of each participant."""
    next_id: CheckpointId
    begun: dict[CheckpointId, float] = field(default_factory=dict)
    """The pending checkpoints and their trigger times."""
    last: bool = False
    """Whether the newest pending checkpoint is the final one."""
    overtakes: CheckpointId = _NONE
    """The unaligned checkpoint, whose barriers overtake queued rows."""
    switch_after: CheckpointId | None = None
    """The checkpoint after which a new epoch starts, to include joining nodes."""
    committed: CheckpointId = _NONE
    broken: str = ""
    """Why the epoch cannot continue; empty while it can."""


class Coordinator:
    """The coordinator of ``job`` on ``node``, resuming the log after ``history``.

    After every call, ``append`` is the next record to write, if any, ``orders`` is the message for
    the nodes, and ``wake_at`` is the deadline for calling :meth:`tick`.
    """

    def __init__(
        self,
        job: str,
        node: NodeId,
        incarnation: str,
        history: History,
        nodes: Iterable[NodeId],
        nodes_min: int,
        config: JobConfig,
        now: float,
    ) -> None:
        self.append: tuple[int, Record] | None = None
        """The pending record and its number. It remains set until :meth:`recorded`."""
        self.wake_at = inf
        self.over = "" if history.finished else None
        """Why the job ended: empty on success; ``None`` while it is running."""
        self.newest = history.newest
        """The number of the newest record."""
        self.restores, self.checkpoint = history.restores, history.checkpoint
        """The newest checkpoint, and the number of its record."""
        self.epochs = 0
        """The number of epochs started."""
        self.damaged: tuple[int, str] | None = None
        """The record number of an unrestorable checkpoint, and the reason; see :meth:`go_back`."""
        self.node = node
        self._job, self._incarnation = job, incarnation
        self._config = config
        self._nodes_min = nodes_min
        self._ids_after = history.ids_after
        self._oldest = history.oldest
        self._kept = [] if history.restores is None else [history.restores]
        """The record numbers of the retained checkpoints."""
        self._nodes = frozenset(nodes)
        self._awaited = set(self._nodes)
        """The expected participants that are not known to be down."""
        self._awaited_until = now + config.start_timeout_s
        self._reports: dict[NodeId, Report] = {}
        """The latest report of each node that follows this coordinator."""
        self._absent: dict[NodeId, float] = {}
        """The disconnected nodes and their reconnect deadlines."""
        self._epoch: _Running | None = None
        self._next_trigger = now
        self._new_bytes = 0 if self.checkpoint is None else self.checkpoint.bytes
        """Bytes written by the last checkpoint; after a restart, the next one is a full one."""
        self._failed_epochs = 0
        """Epochs that have ended since the last checkpoint."""
        self._not_before = now

    # -- outputs -------------------------------------------------------------------------------

    @property
    def orders(self) -> Orders:
        """The current orders for the nodes."""
        none_yet = Epoch(0 if self.over is None else self.newest)
        epoch = self._epoch or _Running(none_yet, {}, _NONE)
        return Orders(
            epoch=epoch.number,
            nodes=tuple(epoch.incarnations),
            begun=tuple(epoch.begun),
            last=epoch.last,
            overtakes=epoch.overtakes,
            committed=epoch.committed,
            over=self.over is not None,
            failure=self.over or "",
        )

    @property
    def connected(self) -> Collection[NodeId]:
        """The nodes that follow this coordinator, including non-participants."""
        return self._reports.keys()

    @property
    def waits(self) -> bool:
        """Whether the job is waiting for enough nodes to start an epoch."""
        return self._running is None and self.append is None and self.over is None

    @property
    def waiting_for(self) -> tuple[str, str] | None:
        """The step that is pending, and what it waits for with the likely cause."""
        if self.over is not None:
            return None
        if self.append is not None:
            return f"record {self.append[0]}", "the job's log: its store is slow or has no quorum"
        epoch = self._running
        if epoch is None:
            missing = ", ".join(sorted(self._nodes - self._reports.keys())) or "more nodes"
            return f"epoch {self.newest + 1}", (
                f"{missing} (nodes_min is {self._nodes_min}): not running the job, or unreachable"
            )
        reports = {node: self._reports[node] for node in epoch.incarnations}
        if late := [n for n, r in reports.items() if not r.ready or r.epoch != epoch.number]:
            return f"the first checkpoint of epoch {epoch.number}", (
                f"{', '.join(late)}: still restoring state, or source() was not opened on every "
                "exchange that needs one"
            )
        if not epoch.begun:
            return None
        oldest = min(epoch.begun)
        return f"checkpoint {oldest}", (
            f"{', '.join(n for n, r in reports.items() if oldest not in r.saved)}: an exchange is "
            "not being consumed, a barrier was not forwarded, or the store or a sink is slow"
        )

    @property
    def _running(self) -> _Running | None:
        """The current epoch, unless it is broken."""
        return None if self._epoch is None or self._epoch.broken else self._epoch

    # -- events --------------------------------------------------------------------------------

    def set_nodes(self, nodes: Iterable[NodeId], now: float, nodes_min: int | None = None) -> None:
        """Set the participants to ``nodes``; omitted nodes are removed."""
        nodes = frozenset(nodes)
        for node in self._nodes - nodes:
            self._leave(node, "it was removed")
        self._awaited |= nodes - self._nodes
        self._nodes, self._nodes_min = nodes, nodes_min or self._nodes_min
        self._decide(now)

    def disconnected(self, peer: NodeId, now: float) -> None:
        """The connection to ``peer`` broke, for whatever reason."""
        if peer in self._reports:
            self._absent.setdefault(peer, now + self._config.absence_s)
        self._decide(now)

    def reconnected(self, peer: NodeId, now: float) -> None:
        """Handle a reconnect: ``peer`` reports soon, unless it is a new incarnation."""
        if peer in self._absent:
            self._absent[peer] = now + self._config.reconnected_s
        self._decide(now)

    def lost(self, peer: NodeId, reason: str, now: float) -> None:
        """Handle the confirmed loss of ``peer``."""
        self._lose(peer, reason)
        self._decide(now)

    def reported(self, peer: NodeId, report: Report, now: float) -> None:
        """Handle a status report from ``peer``."""
        self._absent.pop(peer, None)
        if report.follows != self.node:
            if peer in self._reports:
                self._lose(peer, f"it follows {report.follows}" if report.follows else "it left")
            self._decide(now)
            return
        before = self._reports.get(peer)
        if (
            before is not None
            and before.incarnation == report.incarnation
            and before.number >= report.number
        ):
            return
        self._reports[peer] = report
        if peer in self._nodes:
            self._awaited.add(peer)
            self._examine(peer, report)
        self._decide(now)

    def _examine(self, peer: NodeId, report: Report) -> None:
        """End the job or the epoch if ``report`` shows a failure or a restart."""
        epoch, failure = self._epoch, report.failure
        if failure is not None and failure.fatal:
            self.fail(f"{peer}: {failure.reason}")
        elif epoch is not None and peer in epoch.incarnations:
            if epoch.incarnations[peer] != report.incarnation:
                self._break(f"{peer} has restarted")
            elif failure is not None and report.epoch == epoch.number:
                if failure.damaged and not epoch.committed and self.restores and not epoch.broken:
                    self.damaged = self.restores, failure.reason
                self._break(f"{peer}: {failure.reason}")

    def recorded(self, now: float) -> None:
        """The record of ``append`` is durable."""
        if self.append is None:
            return
        (self.newest, record), self.append = self.append, None
        if isinstance(record, Generation):
            self._begin(record, now)
        elif isinstance(record, Checkpoint):
            self._commit(record)
        else:
            self.fail("")
        self._decide(now)

    def go_back(self, history: History, now: float) -> None:
        """Roll back to the older checkpoint of ``history``."""
        self.damaged = None
        self.restores, self.checkpoint = history.restores, history.checkpoint
        self._kept = [number for number in self._kept if number <= (history.restores or 0)]
        self._decide(now)

    def fail(self, reason: str) -> None:
        """End the job with ``reason``, unless it has already ended."""
        if self.over is None:
            self.over = reason

    def tick(self, now: float) -> None:
        """Handle expired timers."""
        self._decide(now)

    def _lose(self, peer: NodeId, reason: str) -> None:
        self._reports.pop(peer, None)
        self._absent.pop(peer, None)
        self._leave(peer, reason)

    def _leave(self, peer: NodeId, reason: str) -> None:
        self._awaited.discard(peer)
        if self._epoch is not None and peer in self._epoch.incarnations:
            self._break(f"{peer} was lost: {reason}")

    def _break(self, reason: str) -> None:
        if self._epoch is not None and not self._epoch.broken:
            self._epoch.broken = reason

    # -- decisions -----------------------------------------------------------------------------

    def _decide(self, now: float) -> None:
        """Determine the next record to write or checkpoint to trigger."""
        for peer in [peer for peer, until in self._absent.items() if until <= now]:
            self._lose(peer, "its connection broke, and it did not reconnect")
        self.wake_at = min(self._absent.values(), default=inf)
        if self.append is not None or self.over is not None or self.damaged is not None:
            return
        epoch = self._running
        if epoch is None:
            self._begin_epoch(now)
            return
        reports = [self._reports[node] for node in epoch.incarnations]
        if not all(report.ready and report.epoch == epoch.number for report in reports):
            return
        saved = [id_ for id_ in epoch.begun if all(id_ in report.saved for report in reports)]
        if saved:  # the newest checkpoint subsumes the earlier uncommitted ones
            self._write(self._decision(epoch, max(saved), now))
        elif not all(report.done for report in reports):
            self._advance(epoch, reports, now)
        elif not self._config.finishes:
            self.over = ""
        else:
            self._write(
                Finished(
                    job=self._job,
                    epoch=epoch.number,
                    coordinator=self.node,
                    incarnation=self._incarnation,
                    restores=self.restores,
                    ids_after=self._used(),
                    oldest=self._oldest,
                )
            )

    def _advance(self, epoch: _Running, reports: Sequence[Report], now: float) -> None:
        """Trigger a checkpoint if one is due, or start a new epoch if nodes have joined."""
        self._unalign_if_due(epoch, now)
        joined = (
            self._nodes & self._reports.keys() - self._absent.keys() - epoch.incarnations.keys()
        )
        if joined and epoch.switch_after is None and not epoch.last:
            epoch.switch_after = self._trigger(epoch, now)
        elif epoch.switch_after is not None and epoch.committed >= epoch.switch_after:
            epoch.broken = f"{', '.join(sorted(joined)) or 'a node'} joined"
            self._begin_epoch(now)
            return
        if epoch.last:
            return
        if all(report.drained for report in reports):
            epoch.last = True
            self._trigger(epoch, now)
        elif self._may_trigger(len(epoch.begun)):
            is_requested = any(report.full_after == epoch.committed for report in reports)
            if now >= self._next_trigger or (is_requested and not epoch.begun):
                self._trigger(epoch, now)
            self._wake(self._next_trigger)

    def _may_trigger(self, in_flight: int) -> bool:
        """Whether another checkpoint may begin: captured state is in memory until it is stored."""
        return not in_flight or (
            in_flight < self._config.checkpoints_in_flight_max
            and (in_flight + 1) * self._new_bytes <= self._config.checkpoints_in_flight_bytes_max
        )

    def _unalign_if_due(self, epoch: _Running, now: float) -> None:
        """Switch the oldest pending checkpoint to unaligned after ``unaligned_after_s``."""
        oldest = min(epoch.begun, default=None)
        if oldest is None or (epoch.last and oldest == max(epoch.begun)):
            return  # overtaken rows would need a later checkpoint to commit them
        due = epoch.begun[oldest] + self._config.unaligned_after_s
        if now >= due:
            epoch.overtakes = oldest
        else:
            self._wake(due)

    def _trigger(self, epoch: _Running, now: float) -> CheckpointId:
        """Begin a checkpoint."""
        id_ = epoch.next_id
        epoch.next_id = CheckpointId(id_ + 1)
        epoch.begun[id_] = now
        self._next_trigger = now + self._config.checkpoint_every_s
        self._unalign_if_due(epoch, now)
        return id_

    def _begin_epoch(self, now: float) -> None:
        """Start the next epoch once all expected nodes are present."""
        connected = self._nodes & self._reports.keys() - self._absent.keys()
        reason = self._epoch.broken if self._epoch is not None else ""
        if self._failed_epochs >= self._config.epochs_in_vain_max:
            self.fail(
                f"{self._failed_epochs} epochs in a row ended without a checkpoint, the last one "
                f"because {reason}"
            )
            return
        if now >= self._awaited_until:
            self._awaited &= connected
        if now < self._not_before:
            self._wake(self._not_before)
        elif len(connected) < max(1, self._nodes_min) or not connected >= self._awaited:
            if now < self._awaited_until:
                self._wake(self._awaited_until)
        else:
            self._write(
                Generation(
                    job=self._job,
                    coordinator=self.node,
                    incarnation=self._incarnation,
                    nodes=tuple(sorted(connected)),
                    vnodes=self._config.vnodes_max,
                    restores=self.restores,
                    ids_after=self._used(),
                    oldest=self._oldest,
                    reason=reason,
                )
            )

    def _used(self) -> CheckpointId:
        """The highest checkpoint id that may have been used."""
        begun = self._epoch.next_id - 1 if self._epoch is not None else 0
        return CheckpointId(max(self._ids_after, begun))

    def _wake(self, at: float) -> None:
        self.wake_at = min(self.wake_at, at)

    def _write(self, record: Record) -> None:
        self.append = self.newest + 1, record

    # -- applying records ----------------------------------------------------------------------

    def _begin(self, record: Generation, now: float) -> None:
        """The epoch of ``record`` has begun."""
        self.epochs += 1
        self._failed_epochs += 1
        # No delay after the first attempt, then exponential backoff.
        self._not_before = now + min(5.0, 0.05 * 2.0**self._failed_epochs) * (
            self._failed_epochs > 1
        )
        incarnations = {
            node: self._reports[node].incarnation for node in record.nodes if node in self._reports
        }
        first = CheckpointId(record.ids_after + 1)
        self._epoch = _Running(Epoch(self.newest), incarnations, first)
        # Output becomes visible only at a checkpoint, so trigger one early after a recovery.
        self._next_trigger = now + self._config.checkpoint_every_s / 4
        for node in record.nodes:
            if node not in incarnations or node not in self._nodes:  # lost during the write
                self._break(f"{node} was lost")

    def _decision(self, epoch: _Running, id_: CheckpointId, now: float) -> Checkpoint:
        """The record of checkpoint ``id_``, which every node has saved."""
        positions = dict(self.checkpoint.positions) if self.checkpoint is not None else {}
        state: dict[str, dict[NodeId, Sequence[ChunkRef]]] = {}
        transactions: dict[str, list[Json]] = {}
        for node in epoch.incarnations:
            part = self._reports[node].saved[id_]
            positions |= part.positions
            for operator, chunks in part.state.items():
                state.setdefault(operator, {})[node] = chunks
            for sink, prepared in part.transactions.items():
                transactions.setdefault(sink, []).extend(prepared)
        kept = [*self._kept, self.newest + 1][-self._config.checkpoints_kept_max :]
        full = len(kept) == self._config.checkpoints_kept_max
        return Checkpoint(
            job=self._job,
            id=id_,
            epoch=epoch.number,
            coordinator=self.node,
            incarnation=self._incarnation,
            nodes=tuple(epoch.incarnations),
            vnodes=self._config.vnodes_max,
            positions={split: at for split, at in positions.items() if at is not None},
            state=state,
            transactions=transactions,
            transactional=any(self._reports[node].sinks for node in epoch.incarnations),
            last=epoch.last and id_ == max(epoch.begun),
            oldest=kept[0] if full else self._oldest,
            duration_s=now - epoch.begun[id_],
        )

    def _commit(self, record: Checkpoint) -> None:
        """Apply the committed checkpoint ``record``."""
        older = () if self.checkpoint is None else self.checkpoint.chunks()
        self._new_bytes = sum(chunk.bytes for chunk in set(record.chunks()).difference(older))
        self.checkpoint, self.restores = record, self.newest
        self._kept = [*self._kept, self.newest][-self._config.checkpoints_kept_max :]
        self._oldest = record.oldest
        self._ids_after = record.id
        self._failed_epochs = 0
        epoch = self._epoch
        if epoch is not None:
            epoch.committed = record.id
            epoch.begun = {id_: at for id_, at in epoch.begun.items() if id_ > record.id}
