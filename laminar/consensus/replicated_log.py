"""``ReplicatedLog``: drives the replica of one node. It owns the timers and the writer thread.

Every replica applies the commands that a majority has persisted in the same order, so all state
machines reach the same state.
"""

from __future__ import annotations

import logging
import secrets
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from threading import Condition
from typing import Final, Generic, Protocol, Self, TypeVar

import anyio
import anyio.from_thread
import anyio.to_thread

from laminar.config import ConsensusConfig
from laminar.consensus.entries import Entry, PersistentState, Snapshot, Write
from laminar.consensus.lifecycle import Lifecycle
from laminar.consensus.membership import ReplicaSet, node_of
from laminar.consensus.replica import Replica
from laminar.consensus.replica_storage import ReplicaStorage
from laminar.consensus.statistics import ConsensusStatistics
from laminar.errors import (
    Backpressure,
    ClosedError,
    ConfigError,
    LaminarError,
    NotDurableError,
    NotLeaderError,
    ProtocolError,
    StoreError,
)
from laminar.model import NodeId
from laminar.net.tasks import closed_on_error, leave
from laminar.storage.local.disk import FolderDisk

_RETRY_S: Final = 1.0
"""Delay before a failed write, for example to a full disk, is retried."""

_HAND_OVER_S: Final = 1.0
"""Timeout of the leadership transfer at shutdown. With a caught-up voter it is much faster."""

_log = logging.getLogger(__name__)
_T = TypeVar("_T")


class StateMachine(Protocol):
    """A deterministic state machine: its state depends only on the applied commands."""

    def apply(self, command: bytes) -> object:
        """Apply the next command, and return the result for its proposer.

        It must not raise: the command stays in the log, and would crash every replica at each
        start.
        """

    def save(self) -> bytes:
        """Serialize the current state as a snapshot."""

    def load(self, state: bytes) -> None:
        """Restore a snapshot that :meth:`save` returned on this or another node."""


class _Answer(Generic[_T]):
    """A future: the result or error of a proposal or read."""

    def __init__(self) -> None:
        self._event = anyio.Event()
        self._result: _T | LaminarError

    def give(self, result: _T | LaminarError) -> None:
        self._result = result
        self._event.set()

    async def wait(self) -> _T:
        await self._event.wait()
        if isinstance(self._result, LaminarError):
            raise self._result
        return self._result


class ReplicatedLog:
    """The replica on ``node`` of the log that ``voters`` replicate.

    ``folder`` holds the replica. ``send`` sends a message to another node, best effort; pass
    incoming messages to :meth:`receive`. ``fail`` is called when the replica stops with a fatal
    error. ``check`` can reject the stored log before it is modified.
    """

    def __init__(
        self,
        node: NodeId,
        folder: str | Path,
        voters: Iterable[NodeId],
        machine: StateMachine,
        send: Callable[[NodeId, bytes], None],
        fail: Callable[[LaminarError], None],
        config: ConsensusConfig | None = None,
        check: Callable[[PersistentState, object], None] | None = None,
    ) -> None:
        self._check = check
        self._membership: ReplicaSet | None = None
        """The committed membership that was last logged."""
        self._node, self._folder, self._voters = node, folder, tuple(voters)
        self._machine, self._send, self._fail = machine, send, fail
        self._config = config or ConsensusConfig()
        self._applied = 0
        self._writes: list[Write] = []
        self._closed = False
        self._gathered = Condition()
        """Notified of new writes and on close."""
        self._updated = anyio.Event()
        self._proposals: dict[int, tuple[int, _Answer[object]]] = {}
        """Pending proposals by index: term and future."""
        self._reads: dict[int, _Answer[None]] = {}
        self._confirmed: list[tuple[int, _Answer[None]]] = []
        """Confirmed reads, each with its read index."""
        self._refused: Counter[str] = Counter()
        self._term = 0
        """The term in which this node leads, once all earlier entries are applied; otherwise 0."""
        self._elected = anyio.Event()
        self._led: dict[str, anyio.Lock] = {}
        self._blocks: set[anyio.CancelScope] = set()
        """Scopes to cancel when this node steps down."""
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Load the persistent state and start the replica.

        Raises :class:`~laminar.errors.ConfigError` when the folder belongs to another node or
        process, and :class:`~laminar.errors.CorruptObjectError` when it has lost data.
        """
        disk = await anyio.to_thread.run_sync(FolderDisk, self._folder)
        with closed_on_error(disk):
            name = secrets.token_hex(6)
            self._storage = await anyio.to_thread.run_sync(
                ReplicaStorage, disk, self._node, name, self._check
            )
        self._stack.callback(disk.close)
        self._lifecycle = Lifecycle(
            self._storage.replica,
            self._voters,
            secrets.token_hex(8),
            self._config,
            secrets.SystemRandom(),
            anyio.current_time(),
        )
        if self._storage.saved is not None:
            saved = self._storage.saved
            _log.info("%s loaded the log up to entry %d", self._storage.replica, saved.last_index)
            self._lifecycle.start(self._storage.cluster, saved, anyio.current_time())
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._tasks.start_soon(self._run, self._drive)
        self._tasks.start_soon(self._run, self._write)
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self._tasks.cancel_scope.cancel()
        with self._gathered:
            self._closed = True
            self._gathered.notify()
        self._end(ClosedError("the replicated log is closed"))
        await leave(self._stack, exc)

    # -- client operations -------------------------------------------------------------------------

    async def propose(self, command: bytes) -> object:
        """Replicate ``command``, and return the state machine's result.

        Raises :class:`~laminar.errors.NotLeaderError` when this node is not the leader or the
        command was lost (the message says which), and what :meth:`Replica.propose` raises. After
        cancellation the command may or may not be applied.
        """
        entry = self._replica.propose(command)
        answer = _Answer[object]()
        self._proposals[entry.index] = entry.term, answer
        self._wake()
        return await answer.wait()

    async def read(self) -> None:
        """Wait until the local state machine has applied every entry committed before this call.

        Raises :class:`~laminar.errors.NotLeaderError`.
        """
        number = self._replica.read()
        answer = self._reads[number] = _Answer[None]()
        self._wake()
        await answer.wait()

    @asynccontextmanager
    async def lead(self, name: str) -> AsyncIterator[int]:
        """Wait until this node is the Raft leader, and run one block at a time per ``name``.

        Yields the term. When this node steps down, the block is cancelled and raises
        :class:`~laminar.errors.NotLeaderError`.
        """
        async with self._led.setdefault(name, anyio.Lock()):
            while not self._term:
                await self._elected.wait()
            term, block = self._term, anyio.CancelScope()
            self._blocks.add(block)
            try:
                with block:
                    yield term
            finally:
                self._blocks.discard(block)
        if block.cancelled_caught:
            raise NotLeaderError(f"{self._node} is no longer the leader: term {term} has ended")

    @property
    def cluster_version(self) -> int:
        """The newest cluster version that this replica knows to be committed."""
        replica = self._lifecycle.replica
        return 1 if replica is None else replica.log.membership_at(replica.commit).version

    async def set_voter(
        self, node: NodeId, *, votes: bool, is_connected: Callable[[NodeId], bool]
    ) -> None:
        """Add ``node`` as a voter, or remove it.

        Raises :class:`~laminar.errors.NotLeaderError`, and :class:`~laminar.errors.ConfigError`
        when ``node`` has not requested to join, or the remaining voters would have no quorum.
        """
        while True:
            await self.read()  # lets the previous step complete
            voters = {*map(node_of, self._replica.log.membership.voters)} - {node}
            there = sum(voter == self._node or is_connected(voter) for voter in voters)
            if not votes and there <= len(voters) // 2:
                raise ConfigError(
                    f"without {node} only {there} of {len(voters)} voters are reachable"
                )
            with suppress(Backpressure):  # the change is not possible yet
                if self._lifecycle.set_voter(self._replica, node, votes=votes):
                    return
            self._wake()
            await anyio.sleep(self._config.heartbeat_s)

    async def hand_over(self) -> None:
        """Transfer leadership before shutdown, if this node is the leader. Best effort."""
        if self._term and len(self._replica.log.membership.voters) > 1:
            with anyio.move_on_after(_HAND_OVER_S, shield=True) as term:
                self._blocks.add(term)
                with suppress(NotLeaderError):
                    self._replica.hand_over()
                    self._wake()
                    await anyio.sleep_forever()
            self._blocks.discard(term)

    def statistics(self, is_connected: Callable[[NodeId], bool]) -> ConsensusStatistics:
        """Return a snapshot of the replica's Raft state."""
        lifecycle, replica = self._lifecycle, self._lifecycle.replica
        if replica is None:
            role, term, leader, commit, last = "joining", 0, None, 0, 0
            voters, learners = self._voters, tuple[NodeId, ...]()
        else:
            role, term, leader = replica.role.value, replica.term, replica.leader
            if replica.id not in replica.log.membership.voters:
                role = "learner"
            commit, last = replica.commit, replica.log.last_index
            voters = tuple(map(node_of, replica.log.membership.voters))
            learners = tuple(map(node_of, replica.log.membership.learners))
        others = {*voters, *learners} - {self._node}
        progress = replica.leadership.progress if replica and replica.leadership else {}
        return ConsensusStatistics(
            replica=lifecycle.id,
            cluster=lifecycle.cluster,
            role=role,
            term=term,
            leader=node_of(leader) if leader is not None else None,
            voters=voters,
            learners=learners,
            commit_index=commit,
            last_index=last,
            log_bytes=self._storage.log_bytes,
            lag={node_of(replica_id): last - progress[replica_id].match for replica_id in progress},
            down=tuple(sorted(node for node in others if not is_connected(node))),
            refused=dict(self._refused),
            cluster_version=self.cluster_version,
        )

    @property
    def _replica(self) -> Replica:
        if self._lifecycle.replica is None:
            raise NotLeaderError(
                f"{self._node} belongs to no cluster yet: waiting for {self._voters} to bootstrap "
                "it"
            )
        return self._lifecycle.replica

    # -- driving -----------------------------------------------------------------------------------

    def receive(self, peer: NodeId, data: bytes) -> None:
        """Handle a message from ``peer``. Rejections are counted, and logged once per reason."""
        try:
            self._lifecycle.receive(peer, data, anyio.current_time())
        except ProtocolError as error:
            if not self._refused[error.reason]:
                _log.warning("rejected a Raft message: %s", error)
            self._refused[error.reason] += 1
        self._wake()

    def _wake(self) -> None:
        self._updated.set()

    async def _run(self, task: Callable[[], Awaitable[None]]) -> None:
        try:
            await task()
        except LaminarError as error:
            self._end(error)
            self._fail(error)

    def _end(self, error: LaminarError) -> None:
        """Fail all pending proposals and reads with ``error``."""
        self._resign()
        for _, answer in self._proposals.values():
            answer.give(error)
        for reader in (*self._reads.values(), *(reader for _, reader in self._confirmed)):
            reader.give(error)

    async def _drive(self) -> None:
        lifecycle = self._lifecycle
        while True:
            self._updated = anyio.Event()
            lifecycle.tick(anyio.current_time())
            if lifecycle.join_reply is not None:
                cluster, membership = lifecycle.join_reply.cluster, lifecycle.join_reply.membership
                join = self._storage.join
                saved = await anyio.to_thread.run_sync(join, cluster, membership)
                lifecycle.start(cluster, saved, anyio.current_time())
                _log.info("%s has joined the cluster %s", lifecycle.id, cluster)
            if lifecycle.replica is not None:
                self._take(lifecycle.replica)
            for node, data in lifecycle.take_messages():
                self._send(node, data)
            with anyio.move_on_after(lifecycle.wake_at - anyio.current_time()):
                await self._updated.wait()

    def _take(self, replica: Replica) -> None:
        """Perform the replica's pending actions."""
        output = replica.take(anyio.current_time())
        self._lifecycle.send(output.messages)
        if output.write is not None:
            with self._gathered:
                self._writes.append(output.write)
                self._gathered.notify()
        if output.restore is not None:
            self._restore(output.restore)
        for entry in output.committed:
            self._apply(entry)
        for number in output.lost_reads:
            self._reads.pop(number).give(NotLeaderError(f"{self._node} is no longer the leader"))
        self._confirmed += [(index, self._reads.pop(number)) for number, index in output.reads]
        for index, reader in self._confirmed:
            if index <= self._applied:
                reader.give(None)
        self._confirmed = [read for read in self._confirmed if read[0] > self._applied]
        self._follow_role(replica)
        self._log_membership(replica.log.membership_at(replica.commit))
        if replica.compactable and self._applied > replica.log.snapshot.index:
            replica.compact(self._applied, self._machine.save())
            self._wake()

    def _restore(self, snapshot: Snapshot) -> None:
        _log.info(
            "%s is installing a snapshot up to entry %d (%d bytes)",
            self._lifecycle.id,
            snapshot.index,
            len(snapshot.state),
        )
        self._machine.load(snapshot.state)
        self._applied = snapshot.index
        for index in [index for index in self._proposals if index <= snapshot.index]:
            detail = (
                f"{self._node} is no longer the leader, and the command may or may not have been "
                "applied"
            )
            self._proposals.pop(index)[1].give(NotLeaderError(detail))

    def _apply(self, entry: Entry) -> None:
        self._applied = entry.index
        result = self._machine.apply(entry.command) if entry.command else None
        term, answer = self._proposals.pop(entry.index, (0, None))
        if answer is not None:
            lost = NotLeaderError("another leader was elected, and the command was not applied")
            answer.give(result if term == entry.term else lost)

    def _log_membership(self, membership: ReplicaSet) -> None:
        before, self._membership = self._membership, membership
        if before is None or before is membership:
            return
        voters = ", ".join(map(node_of, membership.voters))
        for voter in sorted({*before.voters} ^ {*membership.voters}):
            change = "added" if voter in membership.voters else "removed"
            _log.warning("voter %s was %s; the voters are now %s", voter, change, voters)
        if membership.version != before.version:
            _log.info("the log is migrated; the cluster version is %d", membership.version)

    def _follow_role(self, replica: Replica) -> None:
        """Wake or cancel the leader-only blocks when this node gains or loses leadership."""
        leadership = replica.leadership
        if self._term and (leadership is None or replica.term != self._term):
            _log.info("%s is no longer the leader", self._node)
            self._resign()
        if not self._term and leadership and self._applied >= leadership.first_index:
            _log.info("%s is the leader in term %d", self._node, replica.term)
            self._term = replica.term
            self._elected.set()

    def _resign(self) -> None:
        self._term, self._elected = 0, anyio.Event()
        for block in self._blocks:
            block.cancel()

    # -- writer thread -----------------------------------------------------------------------------

    async def _write(self) -> None:
        await anyio.to_thread.run_sync(self._persist_writes, limiter=anyio.CapacityLimiter(1))

    def _persist_writes(self) -> None:
        """Persist the queued writes in batches (group commit) until the log is closed.

        A dedicated thread does this because dispatching to a pool is slower than many disks.
        """
        while writes := self._take_writes():
            while not self._closed:
                try:
                    self._storage.save(writes)
                    break
                except NotDurableError:
                    raise
                except StoreError as error:
                    _log.warning("%s; retrying", error)
                    with self._gathered:
                        self._gathered.wait_for(lambda: self._closed, _RETRY_S)
            else:
                return
            anyio.from_thread.run_sync(self._written, writes[-1].number)

    def _take_writes(self) -> list[Write]:
        """Wait for queued writes and return them; empty once the log is closed."""
        with self._gathered:
            self._gathered.wait_for(lambda: self._writes or self._closed)
            writes, self._writes = self._writes, []
        return [] if self._closed else writes

    def _written(self, number: int) -> None:
        self._replica.written(number, anyio.current_time())
        self._wake()
