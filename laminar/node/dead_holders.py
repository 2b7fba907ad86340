"""Spreads through the KV which holders a scheduler has declared dead.

A declaration names a process by the token in the ids of its outputs. Unlike a node id, that cannot
be mistaken for the worker's replacement, however late the declaration comes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final

from laminar.cluster.kv import ClusterKv

DEAD_KEY: Final = "shuffle:dead"
"""The latest tokens that a node has declared, in hexadecimal, separated by spaces."""

_TOKEN: Final = re.compile(r"[0-9a-f]{16}")
_TOKEN_LENGTH: Final = 17


async def publish_dead(kv: ClusterKv, tokens: Iterable[bytes]) -> None:
    """Publish as many of the last ``tokens`` as fit. The membership knows of earlier deaths."""
    latest = list(tokens)[-max(1, kv.value_bytes_max // _TOKEN_LENGTH) :]
    await kv.write(DEAD_KEY, " ".join(token.hex() for token in latest))


async def follow_dead(kv: ClusterKv, declare: Callable[[list[bytes]], None]) -> None:
    """Pass the tokens that any node publishes to ``declare``, until cancelled."""
    async with kv.watch(DEAD_KEY) as events:
        async for event in events:
            if event.key == DEAD_KEY:
                declare([bytes.fromhex(text) for text in _TOKEN.findall(event.value or "")])
