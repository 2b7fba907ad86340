"""Failover of a job: one node runs it, and the others are standbys with preloaded workers.

Invariant: the job's log determines its owner. Leadership only tells a node to try to take over.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from typing import Final, TypeAlias

import anyio

from laminar.checkpoint.history import is_finished
from laminar.checkpoint.log import StoreLog
from laminar.errors import JobTakenError, StoreError, WorkerError
from laminar.flow.__main__ import WORKER_MODULE
from laminar.flow.control.job_claim import JobClaim
from laminar.flow.control.supervisor import Progress, Supervisor
from laminar.hosting.local import LocalHost
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.storage.store import Store
from laminar.support.error_groups import root_cause

FINISHED_INTERVAL_S: Final = 2.0
"""How often a standby checks whether the job has finished."""

Begin: TypeAlias = Callable[[], Callable[[], Supervisor] | None]
"""Prepares the job, unless it is finished. Blocks."""

_log = logging.getLogger(__name__)


class Outcome:
    """The outcome of the job ``name``, kept in the store because the last standby has no quorum."""

    def __init__(self, store: Store, name: str) -> None:
        self.name = name
        self._store, self._prefix = store, f"{name}/failures/"
        self._earlier: set[str] | None = None
        """Failures of earlier runs: those present at the first successful listing."""
        self.is_finished()

    def is_finished(self) -> bool:
        """Raises :class:`~laminar.errors.WorkerError` when it has failed meanwhile. Blocks."""
        try:
            failures = set(self._store.names(self._prefix))
            if self._earlier is None:
                self._earlier = failures
            for failure in failures - self._earlier:
                raise WorkerError(self._store.read(failure).to_pybytes().decode())
            return is_finished(StoreLog(self._store, self.name))
        except StoreError as error:  # the store may recover before a takeover
            _log.warning("job %s: %s", self.name, error)
            return False

    def fail(self, reason: str) -> None:
        """Notify the standbys. If that fails, the next one retries the job. Blocks."""
        try:
            self._store.create(self._prefix + secrets.token_hex(8), reason.encode())
            for failure in self._earlier or ():
                self._store.delete(failure)
        except StoreError as error:
            _log.warning("job %s: cannot notify other nodes of its failure: %s", self.name, error)


async def run_in_turn(
    config: NodeConfig,
    outcome: Outcome,
    host: LocalHost,
    begin: Begin,
    report: Callable[[str], None],
) -> Progress | None:
    """Stand by until this node is elected, then run the job until another node takes over.

    Returns ``None`` if another node has finished it.
    """
    name = outcome.name
    progress: Progress | None = None
    async with Node(config) as node, anyio.create_task_group() as tasks:
        claim = JobClaim(node, name)
        tasks.start_soon(claim.campaign)
        while progress is None:
            with host.preloading(WORKER_MODULE, [()] * host.workers):
                report(f"{node.id} is a standby for the job {name!r}")
                if not await _wait_for_turn(claim, outcome):
                    report(f"the job {name!r} is finished")
                    break
                report(f"{node.id} is running the job {name!r}")
                try:
                    progress = await _run_until_taken(node, claim, begin, outcome)
                except Exception as error:
                    if not isinstance(root_cause(error), JobTakenError):
                        raise
                    report(f"another node has taken over the job {name!r}")
        tasks.cancel_scope.cancel()
    return progress


async def _wait_for_turn(claim: JobClaim, outcome: Outcome) -> bool:
    """Wait until this node holds the claim (True) or the job is finished (False)."""
    held = False
    while not await anyio.to_thread.run_sync(outcome.is_finished):
        if held:
            return True
        with anyio.move_on_after(FINISHED_INTERVAL_S):
            await claim.wait_held()
            held = True
    return False


async def _run_until_taken(
    node: Node, claim: JobClaim, begin: Begin, outcome: Outcome
) -> Progress | None:
    async def give_way() -> None:
        await claim.wait_taken()
        raise JobTakenError("another node has claimed the job")

    prepared = await anyio.to_thread.run_sync(begin)
    if prepared is None:
        return None
    supervisor = prepared()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(give_way)
        try:
            progress = await supervisor.run(node)
        finally:
            if isinstance(supervisor.failure, WorkerError):  # the next node would fail too
                await anyio.to_thread.run_sync(outcome.fail, str(supervisor.failure))
        tasks.cancel_scope.cancel()
    return progress
