"""Node processes that continuously send rows to each other."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from laminar.config import GossipConfig
from tests.hosts.lan import Lan
from tests.hosts.processes import NodeProcess
from tests.wiring import free_addr

SCRIPT = Path(__file__).parent / "node.py"
PORT = 7946

GOSSIP = GossipConfig(interval_s=0.1)  # a busy machine starves a process for half a second
ROUNDS_TO_DEATH = 2 * GOSSIP.silence_intervals_max + GOSSIP.suspicion_intervals_max
"""A node is declared dead after this many rounds without a heartbeat."""


class Cluster:
    """One node per key of ``loops``, on the given event loop. The first is the seed.

    They run on the hosts of ``lan``, or on this one, until ``stack`` closes. With ``named``, they
    address each other by host name only.
    """

    def __init__(
        self,
        stack: ExitStack,
        loops: Mapping[str, str],
        lan: Lan | None = None,
        named: bool = False,
    ) -> None:
        self.names = list(loops)
        self.nodes: dict[str, NodeProcess] = {}
        self._stack = stack
        self._loops = loops
        self._lan = lan
        self._named = named
        self._seed = self._advertised(self.names[0]) if lan else free_addr()
        for name in loops:
            self.start(name)

    def start(self, name: str) -> NodeProcess:
        """Start ``name``, which does not run (any more)."""
        settings = {
            "node": name,
            "listen": self._addr(name),
            "advertise": self._advertised(name) if self._named else None,
            "seed": self._seed,
            "nodes": self.names,
            "loop": self._loops[name],
            "interval_s": GOSSIP.interval_s,
        }
        inside = self._lan.inside(name) if self._lan else ()
        node = NodeProcess(SCRIPT, settings, inside)
        self.nodes[name] = self._stack.enter_context(node)
        return node

    def others(self, name: str) -> list[NodeProcess]:
        """All but ``name``."""
        return [node for node in self.nodes.values() if node.name != name]

    def _addr(self, name: str) -> str:
        if self._lan:
            return f"{self._lan.ip(name)}:{PORT}"
        started = name in self.nodes  # and may not have its port again
        return self._seed if name == self.names[0] and not started else "127.0.0.1:0"

    def _advertised(self, name: str) -> str:
        return f"{self._lan.name(name)}:{PORT}" if self._named else self._addr(name)

    # -- waiting -------------------------------------------------------------------------------

    def wait_healthy(self) -> None:
        """Wait until all nodes see each other alive, and rows flow between all pairs."""
        for node in self.nodes.values():
            node.wait_members(**dict.fromkeys(self.names, "alive"))
        self.wait_flow(self.names)

    def wait_rounds(self, more: int) -> None:
        """Wait until every node has gossiped ``more`` further rounds."""
        for node, last in [(node, node.last_round()) for node in self.nodes.values()]:
            node.wait_round(last + more)

    def wait_flow(self, names: Sequence[str], rows: int = 10) -> None:
        """Wait until ``rows`` more rows have arrived between each pair of ``names``."""
        pairs = [(self.nodes[name], peer) for name in names for peer in names if peer != name]
        enough = [node.count_rows(peer) + rows for node, peer in pairs]
        for (node, peer), count in zip(pairs, enough, strict=True):
            node.wait_rows(peer, count)

    # -- checking ------------------------------------------------------------------------------

    def check_rows(self) -> None:
        """No row was lost, duplicated or reordered within an incarnation of both its ends."""
        for node in self.nodes.values():
            for (peer, _), numbers in node.rows.items():
                first = numbers[0]
                assert numbers == list(range(first, first + len(numbers))), (node.name, peer)

    def check_complete(self, names: Sequence[str]) -> None:
        """Stop sending; check that all rows among ``names``, which never died, have arrived."""
        for node in self.nodes.values():
            node.stop()
        for peer in names:
            sent = self.nodes[peer].wait_reported("stopped")["sent"]
            for name in names:
                if name != peer:
                    self.nodes[name].wait_rows(peer, sent[name])
                    assert self.nodes[name].rows_of(peer) == [list(range(sent[name]))]
