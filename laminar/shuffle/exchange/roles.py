"""Roles: whom one node of an exchange sends to and receives from, and where peers disagree. Pure.

Invariant: rows for a node that does not receive from their sender cause an error on one of the two.
The receiver raises it for rows that arrive before it closes the exchange, and refuses later ones.
The sender raises that refusal, or the loss of the rows if the receiver has left. It may skip this
only for a destination whose input shows that it waits for the rows.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from laminar.errors import ConfigError
from laminar.model import NodeId, node_id
from laminar.partition.fingerprint import Fingerprint
from laminar.partition.keyless_partitioners import BroadcastPartitioner
from laminar.partition.partitioner import Partitioner
from laminar.wire.control import FINGERPRINT_NAMES_MAX

ONE_WAY: Final = {"the direction": "one way"}
"""In the fingerprint of a channel whose sender may not wait for rows in return. The entry never has
another value, so it is no mismatch for any release. Part of the protocol."""

TWO_WAY: Final = {"the other direction": "awaited"}
"""Replaces an empty fingerprint, which is not sent: a receiver recognises an exchange by it."""


class Roles:
    """The view of ``local``. ``inputs`` is as the caller gave it."""

    def __init__(
        self, local: NodeId, partitioner: Partitioner, inputs: Iterable[str] | None
    ) -> None:
        self._local = local
        self.destinations = frozenset(partitioner.nodes)
        self._copies = isinstance(partitioner, BroadcastPartitioner) and len(self.destinations) > 1
        self.listed = self.destinations if inputs is None else frozenset(map(node_id, inputs))
        self.is_input = local in self.listed
        self.is_destination = local in self.destinations
        only_sends = self.is_input and not self.is_destination
        self.inputs: frozenset[NodeId] = frozenset() if only_sends else self.listed
        """The nodes that this one receives from."""
        self._receives = self.is_destination or inputs is not None
        """Otherwise the inputs are a mere default, which counts only if the caller iterates."""
        self._one_way_peers: set[NodeId] = set()

    def refuses(self, peer: NodeId, *, has_read: bool) -> bool:
        """Whether rows from ``peer`` have no consumer here, given if the caller ``has_read``."""
        if peer == self._local and self._copies and not has_read:
            return False  # its own copy of a broadcast, which a node that never reads may ignore
        return not (self._receives or has_read) or peer not in self.inputs

    def check_remote(self, peer: str, channel: str) -> NodeId:
        """Return the id of ``peer``, which is to leave or rejoin; refuse the local node."""
        node = node_id(peer)
        if node == self._local:
            raise ConfigError(f"{node} is the local node, which cannot leave or rejoin {channel!r}")
        return node

    def sends_nothing_here(self, peer: NodeId) -> bool:
        """Whether ``peer`` takes part in the exchange, but not as an input of this node."""
        return peer in self.destinations | self.listed and peer not in self.inputs

    def fingerprint_for(self, peer: NodeId, partitioner: Fingerprint) -> Fingerprint:
        """The fingerprint of the channel to ``peer``, given that of the ``partitioner``."""
        if self.is_destination and peer in self.inputs:
            return partitioner or TWO_WAY
        return dict(islice({**ONE_WAY, **partitioner}.items(), FINGERPRINT_NAMES_MAX))

    def observe(self, peer: NodeId, fingerprint: Fingerprint) -> None:
        """Record the role of the input ``peer``."""
        if not ONE_WAY.keys().isdisjoint(fingerprint):
            self._one_way_peers.add(peer)

    def unconfirmed(self, ended: Iterable[NodeId], with_rows: Iterable[NodeId]) -> set[NodeId]:
        """The destinations that may not notice if this node's output is missing.

        The inputs in ``ended`` have ended, and the nodes in ``with_rows`` were sent rows.
        """
        nodes = set(self.destinations).difference(ended)
        if self.is_destination:
            nodes -= self.inputs
        return nodes | self._one_way_peers.intersection(with_rows)
