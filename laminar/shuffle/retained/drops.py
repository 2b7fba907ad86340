"""Frees outputs on other nodes.

A drop is a fetch request without rows, so it is resent and timed out like any other. Dropping twice
is harmless.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from laminar.errors import NAMED_MAX, ClosedError, RemoteError
from laminar.model import NodeId
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.handle import Layout, ShuffleOutput, unreadable_handle
from laminar.shuffle.retained.messages import FREED, Drop
from laminar.shuffle.retained.parts import Part
from laminar.shuffle.retained.read_plan import ReadPlan
from laminar.shuffle.retained.reads import Read
from laminar.shuffle.retained.store import DROPPED, RESTARTED


async def drop_remote_shuffle(fetcher: Fetcher, name: str, nodes: Iterable[NodeId]) -> None:
    """Make each of ``nodes`` free its outputs of the shuffle ``name``. Raises ``RemoteError``."""
    layout = Layout(name, 1, b"", (), ())
    addressees = [unreadable_handle(layout, node, bytes(16)) for node in sorted(nodes)]
    await _drop(fetcher, addressees, Drop(name.encode(errors="surrogatepass")))


async def drop_remote_outputs(fetcher: Fetcher, outputs: Sequence[ShuffleOutput]) -> None:
    """Make the holders of ``outputs`` free them. Raises ``RemoteError``."""
    await _drop(fetcher, outputs, Drop())


async def _drop(fetcher: Fetcher, outputs: Sequence[ShuffleOutput], drop: Drop) -> None:
    parts = [Part.existence_check(output) for output in outputs]
    read = Read(ReadPlan(outputs, None, 0, parts=parts), drop=drop)
    failures: dict[NodeId, str] = {}
    try:
        fetcher.send_parts(read, parts)
        for part in parts:
            while part.selection is None:
                read.raise_if_failed()
                await read.wait()
            answer = part.selection.lost
            if answer != FREED and not fetcher.is_known_to_be_lost(part.output):
                failures[part.output.node] = _reason(part.output.node, answer)
    finally:
        fetcher.abort(read, ClosedError("the drop has ended"))
    if failures:
        reasons = "; ".join(list(failures.values())[:NAMED_MAX])
        raise RemoteError(
            f"cannot drop the outputs of {len(failures):,} nodes ({reasons}). The other nodes have "
            "freed theirs: repeat the call, or drop the outputs on their holders",
            peer=next(iter(failures)) if len(failures) == 1 else "",
        )


def _reason(node: NodeId, answer: str) -> str:
    """A holder before 0.7.0 answers a drop like an existence check."""
    if answer in ("", DROPPED, RESTARTED.format(node)):
        return f"{node} runs a release before 0.7.0, which only frees outputs when it is called"
    return answer
