"""Completeness: finds the rows that a restart took from an exchange. Pure.

Invariant: if the exchange ends on all nodes without an error, each node has every row that was sent
to it, and all nodes have their rows from the same incarnation of each input. A caller that
readmits or dismisses a peer takes that responsibility for it.

A channel resumes with the next incarnation of its receiver if nothing was unconsumed, so the
transport reports no loss. But what the old incarnation had consumed is gone with it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from laminar.errors import PeerRestartedError
from laminar.model import NodeId
from laminar.shuffle.inbound.channel import InboundChannel

_REMEDY = "open it again on all nodes, in a higher epoch"


@dataclass(eq=False)
class Completeness:
    """The check of the exchange ``channel`` on ``local``, which began in ``incarnation``."""

    channel: str
    local: NodeId
    incarnation: int
    input_incarnation: Callable[[NodeId], int]
    waived: set[NodeId] = field(default_factory=set)
    """Peers that the caller has readmitted or dismissed."""
    reported: set[NodeId] = field(default_factory=set)
    """Peers for which the caller has had an error."""
    ended: dict[NodeId, int] = field(default_factory=dict)
    """The incarnation in which each input has ended."""

    def summary_for(self, node: NodeId) -> int | None:
        """The input incarnation to name in the end that ``node`` gets; ``None`` for no summary."""
        if node in self.waived:
            return None
        return 0 if node in self.reported else self.ended.get(node) or self.input_incarnation(node)

    def check_end(self, inbound: InboundChannel, *, is_stopped: bool) -> None:
        """Compare the end of an input with what was received; raises ``PeerRestartedError``."""
        peer, summary = inbound.session.peer, inbound.summary
        self.ended[peer] = inbound.session.incarnation
        if summary is None or peer in self.waived:
            return
        if summary.rows != inbound.rows:
            found = f"peer {peer} sent {summary.rows:,} rows, of which {inbound.rows:,} are here"
        elif summary.partial and not is_stopped:
            found = f"peer {peer} omitted rows, because this node had stopped receiving"
        elif 0 < summary.input_incarnation < self.incarnation:
            found = f"peer {peer} has rows of an earlier incarnation of this node"
        else:
            return
        raise PeerRestartedError(
            f"{found}: {self.local} restarted during exchange {self.channel!r}; {_REMEDY}",
            peer=peer,
        )

    def check_rerun(self, peer: NodeId, incarnation: int) -> None:
        """Raise, once, if ``peer`` has ended and now sends again, in a later ``incarnation``."""
        if peer in self.waived or peer in self.reported:
            return
        if incarnation > self.ended.get(peer, incarnation):
            self.reported.add(peer)
            raise PeerRestartedError(
                f"peer {peer} restarted during exchange {self.channel!r}, so other nodes may have "
                f"the rows of another run; {_REMEDY}",
                peer=peer,
            )

    def check_destinations(
        self, nodes: Iterable[NodeId], has_lost_rows: Callable[[NodeId], bool]
    ) -> None:
        """When all inputs have ended: raise, once each, for ``nodes`` that restarted unnoticed."""
        for node in nodes:
            if node in self.waived or node in self.reported:
                continue
            again = node in self.ended and self.input_incarnation(node) > self.ended[node]
            if again or has_lost_rows(node):
                self.reported.add(node)
                raise PeerRestartedError(
                    f"peer {node} restarted during exchange {self.channel!r}, and lost the rows "
                    f"that it had; {_REMEDY}",
                    peer=node,
                )
