"""``Job``: runs a function on many nodes, with exactly-once effects despite process failures.

Invariant: on each node the function runs in one epoch at a time, and is stopped before it is called
in the next.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from math import inf
from pathlib import Path
from weakref import WeakValueDictionary

import anyio
import msgspec

from laminar.checkpoint.control_channel import ControlChannel
from laminar.checkpoint.coordinator_driver import SHUTDOWN_TIMEOUT_S
from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.failure_classification import cause_of, failure_of
from laminar.checkpoint.history import is_finished, is_superseded
from laminar.checkpoint.log import JobLog, StoreLog
from laminar.checkpoint.messages import Failure, Report
from laminar.checkpoint.participant_driver import ParticipantDriver
from laminar.checkpoint.records import Checkpoint, Finished, Generation
from laminar.checkpoint.retention import clean
from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.config import JobConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import (
    ClosedError,
    ConfigError,
    LaminarError,
    NotFoundError,
    PeerRestartedError,
    WorkerError,
)
from laminar.model import Epoch, NodeId, node_id
from laminar.node.node import Node
from laminar.state.keyed_state import KeyedState
from laminar.state.row_log import RowLog
from laminar.state.snapshot import Capturable, Json
from laminar.storage.opening import open_store
from laminar.storage.store import Store

_log = logging.getLogger(__name__)
_stalls = _log.getChild("stalls")

_STALL_CHECKS = 30
"""The number of stall checks per ``stall_warning_s``."""

Work = Callable[[JobEpoch], Awaitable[None]]
"""The function that a node runs in each epoch."""


@checks_arguments()
class Job:
    """The part of the checkpointed job ``name`` that runs on ``node``.

    ::

        await Job(node, "sums", nodes, store="checkpoints/").run(work)

    ``nodes`` are the initial participants. By default they elect a coordinator, and the job runs
    while a majority is alive. A fixed ``coordinator`` need not participate; then only it needs
    ``nodes``, and one live participant is enough. ``nodes_min`` overrides either minimum. A node
    that starts later joins the running job if its own ``nodes`` name it and the others.

    The checkpoint log is kept in ``store``, a shared folder or a bucket's URI, unless all nodes
    pass the same ``log``, such as a :class:`~laminar.checkpoint.metadata_log.MetadataLog`.
    """

    def __init__(
        self,
        node: Node,
        name: str,
        nodes: Iterable[str] = (),
        *,
        store: str | Path | Store,
        coordinator: str | None = None,
        nodes_min: int | None = None,
        config: JobConfig | None = None,
        log: JobLog | None = None,
    ) -> None:
        ids = [node_id(node_name) for node_name in nodes]
        fixed = None if coordinator is None else node_id(coordinator)
        if not ids and fixed in (None, node.id):
            raise ConfigError(f"the job {name!r} requires the ids of its nodes")
        if fixed is None and config is not None and not config.finishes:
            raise ConfigError(f"the job {name!r} has finishes=False: give it a fixed coordinator")
        store = open_store(store)
        self.name = name
        self._node = node
        self._store = store
        self._log = log or StoreLog(store, name)
        self._config = config or JobConfig()
        self._channel = ControlChannel(
            node,
            name,
            self._log,
            self._config,
            coordinator=fixed,
            nodes=ids,
            nodes_min=nodes_min,
            clean=partial(clean, store, self._log, name),
        )
        self._epoch = Epoch(0)
        """This node's current or most recent epoch."""
        self._participant: ParticipantDriver | None = None
        self._scope: anyio.CancelScope | None = None
        """The cancel scope of the function in this epoch."""
        self._failure: Failure | None = None
        self._run = False
        self.vnodes: Sequence[int] = ()
        """The vnodes that this node owns; none once the job has continued without it."""
        self._states: WeakValueDictionary[int, KeyedState] = WeakValueDictionary()
        self._custom_state = False

    # -- public API ----------------------------------------------------------------------------

    @checks_arguments()
    def set_nodes(self, nodes: Iterable[str]) -> None:
        """Rescale to ``nodes``: removals take effect at once, additions after a checkpoint.

        Call it on the fixed coordinator, or else on every node. On a removed node every
        ``KeyedState`` of the job is cleared, and :meth:`run` waits until the job ends or the node
        is added again. Discard other state there when :attr:`vnodes` is empty.
        """
        self._channel.set_nodes(map(node_id, nodes))

    @property
    def checkpoint(self) -> Checkpoint | None:
        """The last committed checkpoint on the coordinator; ``None`` on other nodes."""
        driver = self._channel.coordinator_driver
        return None if driver is None else driver.core.checkpoint

    @property
    def epochs(self) -> int:
        """The number of epochs that this node has started as coordinator."""
        driver = self._channel.coordinator_driver
        return 0 if driver is None else driver.core.epochs

    @checks_arguments()
    async def run(self, work: Work | None) -> None:
        """Run until the job finishes; without ``work``, only coordinate.

        ``work`` is called at startup and after each recovery, and cancelled when its epoch ends. An
        error caused by a lost peer ends the epoch, and one raised after the next epoch has begun is
        only logged. Any other exception fails the job and is re-raised.

        Raises :class:`~laminar.errors.WorkerError` if the job failed on another node,
        :class:`~laminar.errors.JobTakenError` if another coordinator took over, and
        :class:`~laminar.errors.StoreError`.
        """
        if self._run:
            raise ClosedError(f"the job {self.name!r} has already been run: create a new Job")
        self._run = True
        errors: list[Exception] = []
        async with anyio.create_task_group() as tasks:
            with anyio.CancelScope() as block:

                def fail(error: LaminarError) -> None:
                    errors.append(error)
                    block.cancel()

                self._channel.start(tasks, fail)
                tasks.start_soon(self._apply_orders)
                tasks.start_soon(self._log_stalls)
                try:
                    await self._run_epochs(work)
                except Exception as error:  # noqa: BLE001 - raised below, not within a group
                    errors.append(error)
                finally:
                    self._channel.leave()
                await self._channel.wait_released()
            tasks.cancel_scope.cancel()
        if errors:
            raise errors[-1]

    # -- epochs --------------------------------------------------------------------------------

    async def _run_epochs(self, work: Work | None) -> None:
        """Call ``work`` in each epoch until the job is over."""
        channel = self._channel
        if work is not None:
            if await anyio.to_thread.run_sync(is_finished, self._log):
                return
            self._report()
        while not channel.orders.over:
            epoch = channel.orders.epoch
            if work is None or epoch == self._epoch or self._node.id not in channel.orders.nodes:
                if epoch > self._epoch:
                    self._release()
                await channel.wait()
                continue
            error = await self._participate(epoch, work)
            if error is not None:
                with anyio.move_on_after(SHUTDOWN_TIMEOUT_S):
                    while not channel.orders.over:
                        await channel.wait()
                raise error
        if channel.orders.failure:
            raise WorkerError(f"the job {self.name!r} failed: {channel.orders.failure}")
        if self.vnodes and await self._final_epoch() != self._epoch:
            self._release()

    async def _final_epoch(self) -> int:
        """The epoch in which the job finished."""
        orders = self._channel.orders
        if orders.nodes:
            return orders.epoch
        # A coordinator that found the job finished names the last record instead.
        record = await anyio.to_thread.run_sync(self._log.read, orders.epoch)
        return record.epoch if isinstance(record, Finished) else orders.epoch

    def _hold(self, state: Capturable) -> None:
        if isinstance(state, KeyedState):
            self._states[id(state)] = state
        elif not isinstance(state, RowLog):  # a log does not outlive its epoch
            self._custom_state = True

    def _release(self) -> None:
        """Clear the local state: other nodes own its keys now, so it would be counted twice."""
        if self._custom_state:
            _log.warning(
                "job %s continues without %s: discard that node's state, which other nodes now own",
                self.name,
                self._node.id,
            )
        for state in self._states.values():
            state.restore((), self._store)
        self._states.clear()
        self.vnodes, self._custom_state = (), False

    async def _log_stalls(self) -> None:
        """Log each step that is pending for ``stall_warning_s``, once."""
        after_s = self._node.sender.config.stall_warning_s
        pending, checks = "", 0
        while True:
            await anyio.sleep(after_s / _STALL_CHECKS)
            step, cause = self._waiting_for() or ("", "")
            pending, checks = step, checks + 1 if step == pending else 0
            if step and checks == _STALL_CHECKS:
                _stalls.warning(
                    "job %s: %s has waited %g s for %s", self.name, step, after_s, cause
                )

    def _waiting_for(self) -> tuple[str, str] | None:
        if (driver := self._channel.coordinator_driver) is not None:
            return driver.core.waiting_for
        if self._node.id in self._channel.orders.nodes:
            return None
        return f"node {self._node.id}", (
            "work: the coordinator is unreachable, waits for other nodes, or does not list this "
            "one; add it with set_nodes()"
        )

    async def _participate(self, epoch: Epoch, work: Work) -> Exception | None:
        """Call ``work`` in ``epoch``; return the exception that fails the job, if any."""
        self._epoch, self._failure = epoch, None
        self._report()
        try:
            generation, checkpoint = await anyio.to_thread.run_sync(self._read, epoch)
            self.vnodes = generation.vnodes_of(self._node.id)
            async with anyio.create_task_group() as tasks:
                left = _share(generation, checkpoint, self._node.id)
                participant = ParticipantDriver(
                    self._node.id,
                    epoch,
                    self._store,
                    tasks,
                    left,
                    self._report,
                    ends_release_watermarks=self._config.finishes,
                )
                self._participant, self._scope = participant, tasks.cancel_scope
                self._report()
                await self._find(generation.nodes)
                tasks.start_soon(participant.commit)
                await work(
                    JobEpoch(
                        self._node, self._store, generation, checkpoint, participant, self._hold
                    )
                )
                await participant.finish()
                await anyio.sleep_forever()  # until the epoch ends
        except Exception as error:  # noqa: BLE001 - any failure must be reported to the others
            cause = cause_of(error)
            restoring = self._participant is None or not self._participant.ready
            self._participant = self._scope = None
            failure = failure_of(cause, restoring=restoring)
            if failure.fatal and await anyio.to_thread.run_sync(is_superseded, self._log, epoch):
                failure = Failure(f"{failure.reason}, after the epoch had ended", fatal=False)
            self._failure = failure
            level, where = logging.ERROR if failure.fatal else logging.INFO, self._node.id
            _log.log(level, "job %s: epoch %d failed on %s: %r", self.name, epoch, where, cause)
            if failure.fatal:
                return cause
        finally:
            self._participant = self._scope = None
            self._report()
        return None

    async def _find(self, nodes: Iterable[NodeId]) -> None:
        """Wait for the addresses of ``nodes``: gossip may lag behind the bus."""
        missing = set(nodes) - {self._node.id}
        with anyio.move_on_after(self._config.start_timeout_s):
            async with self._node.kv.watch(SHUFFLE_ADDR_KEY) as addresses:
                while missing:
                    found = await anext(addresses)
                    if found.value is not None:
                        missing.discard(found.node)

    def _read(self, epoch: Epoch) -> tuple[Generation, Checkpoint | None]:
        """Read the record of ``epoch`` and the checkpoint that it restores."""
        try:
            generation = self._log.read(epoch)
        except NotFoundError as error:
            if self._log.numbers()[-1:] > [epoch]:
                raise PeerRestartedError(
                    f"epoch {epoch} began in an earlier incarnation of {self._node.id}"
                ) from error
            raise ConfigError(
                f"{self._node.id} cannot find the records that the coordinator of the job "
                f"{self.name!r} wrote ({error}): use the same store on all nodes"
            ) from error
        if not isinstance(generation, Generation):
            raise ConfigError(f"record {epoch} of the job {self.name!r} does not start an epoch")
        if generation.restores is None:
            return generation, None
        checkpoint = self._log.read(generation.restores)
        if not isinstance(checkpoint, Checkpoint):
            raise ConfigError(f"record {generation.restores} of {self.name!r} is not a checkpoint")
        return generation, checkpoint

    # -- orders and reports --------------------------------------------------------------------

    async def _apply_orders(self) -> None:
        """Pass new orders to the running epoch, and cancel it when it has ended."""
        stuck_at = inf
        while True:
            orders, participant, scope = self._channel.orders, self._participant, self._scope
            if participant is None or scope is None:
                stuck_at = inf
            elif orders.epoch == participant.epoch and not orders.over:
                participant.follow(orders)
            elif not scope.cancel_called:
                scope.cancel()
                stuck_at = anyio.current_time() + self._config.stuck_s
            elif anyio.current_time() >= stuck_at:
                stuck_at = inf
                _log.warning(
                    "job %s: epoch %d has ended, but the function on %s has not returned %g s "
                    "after cancellation: the other nodes are waiting for it",
                    self.name,
                    participant.epoch,
                    self._node.id,
                    self._config.stuck_s,
                )
            await self._channel.wait(stuck_at - anyio.current_time())

    def _report(self) -> None:
        """Report this node's progress to the coordinator."""
        report = Report(epoch=self._epoch, failure=self._failure)
        participant = self._participant
        if participant is not None:
            report = msgspec.structs.replace(
                report,
                ready=participant.ready,
                sinks=tuple(sorted(participant.sinks)),
                drained=participant.drained,
                saved=participant.saved,
                done=participant.done,
                full_after=participant.full_after,
            )
        self._channel.report(report)


def _share(
    generation: Generation, checkpoint: Checkpoint | None, node: NodeId
) -> dict[str, list[Json]]:
    """The restored transactions that ``node`` commits.

    Those of one checkpoint are divided among the nodes. A record written by 0.1 may hold those of
    several; every node then commits all of them, which keeps each writer's order.
    """
    if checkpoint is None:
        return {}
    index, count = generation.nodes.index(node), len(generation.nodes)
    return {
        sink: list(prepared if len(prepared) > len(checkpoint.nodes) else prepared[index::count])
        for sink, prepared in checkpoint.transactions.items()
    }
