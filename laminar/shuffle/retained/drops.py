"""Frees outputs on other nodes. Dropping twice is harmless, so a drop can be repeated."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import anyio

from laminar.errors import NAMED_MAX, LaminarError, RemoteError
from laminar.model import NodeId
from laminar.shuffle.fetch.call import Call, Holder
from laminar.shuffle.fetch.holders import HolderLostError, Holders
from laminar.shuffle.fetch.messages import PIECES_MAX, Drop
from laminar.shuffle.retained.handle import ShuffleOutput


async def drop_remote_shuffle(holders: Holders, name: str, nodes: Iterable[NodeId]) -> None:
    """Make each of ``nodes`` free its outputs of the shuffle ``name``. Raises ``RemoteError``."""
    drop = Drop([], name.encode(errors="surrogatepass"))
    await _drop(holders, [Call(Holder(node, ""), 0, drop) for node in sorted(nodes)])


async def drop_remote_outputs(holders: Holders, outputs: Sequence[ShuffleOutput]) -> None:
    """Make the holders of ``outputs`` free them. Raises ``RemoteError``."""
    ids: dict[tuple[Holder, int], list[bytes]] = {}
    for output in outputs:
        location = output._location
        ids.setdefault((output._holder, location.incarnation), []).append(location.id)
    calls = [
        Call(holder, incarnation, Drop(own[start : start + PIECES_MAX]))
        for (holder, incarnation), own in ids.items()
        for start in range(0, len(own), PIECES_MAX)
    ]
    await _drop(holders, calls)


async def _drop(holders: Holders, calls: list[Call]) -> None:
    failures: dict[NodeId, str] = {}

    async def run(call: Call) -> None:
        try:
            await holders.run(call)
        except (HolderLostError, LaminarError) as error:
            if not holders.membership.is_lost(call.holder.node, call.incarnation):
                failures[call.holder.node] = str(error)

    async with anyio.create_task_group() as tasks:
        for call in calls:
            tasks.start_soon(run, call)
    if failures:
        reasons = "; ".join(list(failures.values())[:NAMED_MAX])
        raise RemoteError(
            f"cannot drop the outputs of {len(failures):,} nodes ({reasons}). The other nodes have "
            "freed theirs: repeat the call, or drop the outputs on their holders",
            peer=next(iter(failures)) if len(failures) == 1 else "",
        )
