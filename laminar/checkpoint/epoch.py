"""Job epoch: the context that is passed to the engine author's function.

Invariant: exactly the effects up to an epoch's last committed checkpoint are retained.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from laminar.checkpoint.exchange import JobExchange
from laminar.checkpoint.in_flight import exchanges_in, in_flight_into, read_rows
from laminar.checkpoint.participant_driver import Commit, ParticipantDriver
from laminar.checkpoint.records import Checkpoint, Generation
from laminar.checkpoint.retention import chunk_prefix
from laminar.config.arguments import checks_arguments
from laminar.model import CheckpointId
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.partitioner import Partitioner
from laminar.state.snapshot import AssignedParts, Capturable, Captured, Json, StateParts
from laminar.storage.store import Store
from laminar.wire.messages import Barrier

if TYPE_CHECKING:
    from laminar.node.node import Node


class JobEpoch:
    """One execution attempt of a job on one node, until the next recovery or rescale.

    Open all exchanges and sinks before the first of them is used.
    """

    def __init__(
        self,
        node: Node,
        store: Store,
        generation: Generation,
        checkpoint: Checkpoint | None,
        participant: ParticipantDriver,
        hold: Callable[[Capturable], None],
    ) -> None:
        self._hold = hold
        self.number = participant.epoch
        """The epoch number, which increases with each recovery or rescale."""
        self.job = generation.job
        """The name of the job."""
        self.node = node.id
        self.nodes = generation.nodes
        """The participating nodes."""
        self.vnodes = generation.vnodes_of(node.id)
        """The vnodes that this node owns."""
        self.store = store
        self.restored = None if checkpoint is None else checkpoint.id
        """The restored checkpoint; ``None`` on the first start."""
        self.positions: Mapping[str, Json] = {} if checkpoint is None else checkpoint.positions
        """The restored read position of each split, from all nodes."""
        self.transactions: Mapping[str, Sequence[Json]] = (
            {} if checkpoint is None else checkpoint.transactions
        )
        """The restored checkpoint's transactions from all nodes, by sink. They are or will be
        committed; any other transaction prepared before this epoch never will be."""
        self._node = node
        self._generation = generation
        self._checkpoint = checkpoint
        self._participant = participant
        participant.unclaimed = set() if checkpoint is None else exchanges_in(checkpoint.state)

    @checks_arguments()
    def state(self, operator: str) -> StateParts:
        """Return the checkpointed state chunks of ``operator`` for :attr:`vnodes`."""
        saved = () if self._checkpoint is None else self._checkpoint.parts_of(operator, self.vnodes)
        parts = AssignedParts(saved)
        parts.held_by = self._hold
        return parts

    @checks_arguments()
    def exchange(
        self,
        name: str,
        by: Partitioner | Sequence[str],
        *,
        inputs: Iterable[str] | None = None,
        forwards: bool = False,
        aligned: bool = False,
        keep_order: bool | None = None,
    ) -> JobExchange:
        """Open an exchange over this epoch's nodes; ``by`` is key columns or a partitioner.

        ``inputs`` are the sending nodes, by default all receivers. Set ``forwards`` if it is fed by
        another exchange, including its barriers; otherwise it needs a source.

        After ``unaligned_after_s``, a barrier overtakes queued rows, which are checkpointed and
        emitted first after a recovery. This is disabled with ``aligned`` or a partitioner.
        ``keep_order`` is that of :class:`~laminar.HashPartitioner`.
        """
        self._participant.check_unused(f"the exchange {name!r}")
        restore = save = None
        if isinstance(by, Sequence):
            vnodes = self._generation.vnodes
            partitioner: Partitioner = HashPartitioner(
                by, self.nodes, vnodes, keep_order=keep_order
            )
            in_flight = in_flight_into(name)
            if parts := self.state(in_flight):
                restore = partial(read_rows, self.store, parts, by)
            if not aligned:
                number = len(self._participant.overtakers)  # may be an invalid object name
                save = partial(self._store, in_flight, in_flight_into(str(number)))
            self._participant.unclaimed.discard(name)
        else:
            partitioner = by
        sources = partitioner.nodes if inputs is None else tuple(inputs)
        exchange = self._node.exchange(
            f"{self._generation.job}/{name}", partitioner, inputs=sources, epoch=self.number
        )
        return JobExchange(
            self._participant,
            exchange,
            sends=self._node.id in sources,
            receives=self._node.id in partitioner.nodes,
            forwards=forwards,
            restore=restore,
            save=save,
        )

    def save(self, message: Barrier, operator: str, state: Capturable) -> None:
        """Add the current state of ``operator`` to the checkpoint of ``message``.

        Returns immediately; a background thread stores the snapshot.
        """
        self._hold(state)
        self._store(operator, operator, message.barrier.checkpoint_id, state.capture())

    def _store(
        self, operator: str, name: str, checkpoint: CheckpointId, captured: Captured
    ) -> None:
        """Store the state of ``operator`` in objects called ``name``."""
        prefix = chunk_prefix(self._generation.job, checkpoint)
        to = f"{prefix}{self.nodes.index(self.node)}-{name.replace('/', '+')}"
        self._participant.save(checkpoint, operator, captured, to)

    @checks_arguments()
    def sink(self, name: str, commit: Commit) -> Sink:
        """Open a sink that commits with the checkpoints. All nodes must open the same sinks.

        ``commit`` is called in a thread, in order, with the transactions of completed checkpoints.
        It must be idempotent, because recovery repeats some calls.
        """
        self._participant.check_unused(f"the sink {name!r}")
        self._participant.sinks[name] = commit
        return Sink(name, self._participant)


class Sink:
    """One node's two-phase commit sink; created by :meth:`JobEpoch.sink`."""

    def __init__(self, name: str, participant: ParticipantDriver) -> None:
        self.name = name
        self._participant = participant

    def remember(self, message: Barrier, positions: Mapping[str, Json]) -> None:
        """Add entries to :attr:`JobEpoch.positions`, from the checkpoint of ``message`` on."""
        self._participant.part.read(message.barrier.checkpoint_id, positions)

    def prepare(self, message: Barrier, function: Callable[[], Json]) -> None:
        """Pre-commit: ``function`` makes the output before ``message`` durable but invisible.

        It is called in a thread; this method returns immediately. Its result, any JSON value,
        identifies the transaction to commit once the checkpoint completes.

        Call it at every barrier. The job fails with :class:`~laminar.errors.ConfigError` if the
        exchange that delivered ``message`` delivers a watermark after its last barrier.
        """
        self._participant.trailing.prepared(message.channel, self.name)
        self._participant.prepare(message.barrier.checkpoint_id, self.name, function)
