"""A KV that fails intermittently, and has only invalid addresses for one peer."""

from collections.abc import Callable

from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.cluster.memory import InMemoryKv
from laminar.errors import KvUnavailableError

BAD_PEER = "z"
BAD_ADDRESSES = ("worker\N{EN DASH}3:4000", "nowhere", "", ":1", "[::1", "z:1")


class FlakyKv(InMemoryKv):
    """Reads fail randomly until :meth:`heal`; addresses of :data:`BAD_PEER` are always invalid."""

    def inject_errors(self, rng, chance: float, note: Callable[[str], None]) -> None:
        self._rng, self._chance, self._note = rng, chance, note

    async def read_from(self, node: str, key: str) -> str | None:
        value = await super().read_from(node, key)
        if key != SHUFFLE_ADDR_KEY:
            return value
        if node == BAD_PEER:
            self._note("bad_address")
            if self._rng.random() < 0.3:
                raise ValueError("an unexpected KV error")
            return self._rng.choice(BAD_ADDRESSES)
        if self._rng.random() < self._chance:
            self._note("kv_error")
            raise KvUnavailableError("the KV is unavailable")
        return value

    def heal(self) -> None:
        self._chance = 0.0
