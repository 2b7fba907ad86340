"""``StateReader``: serves reads and long polls from a copy of the metadata store.

Each response fits in a bus message.
"""

from __future__ import annotations

from typing import Final

import anyio

from laminar.metadata.messages import Changes, Follow, Get, Page, Scan
from laminar.metadata.state import MetadataState
from laminar.metadata.store import Item
from laminar.support.watching import Wakeup

FOLLOW_S: Final = 5.0
"""Maximum duration of a long poll."""

_ANSWER_BYTES: Final = 96 * 1024
"""Size at which a response is cut off; it leaves room for one more item or transaction."""

_ITEM_BYTES: Final = 40
"""Maximum encoding overhead of an item, in addition to its key and value."""


class StateReader:
    """Reads ``state``; :meth:`changed` has to be called when that changes."""

    def __init__(self, state: MetadataState) -> None:
        self._state = state
        self._updated = Wakeup()

    def changed(self) -> None:
        """Wake the pending long polls."""
        self._updated.notify()

    async def answer(self, request: Get | Scan | Follow) -> Page | Changes:
        """Serve a read, or wait for changes to serve a long poll."""
        state = self._state
        if isinstance(request, Get):
            item = state.get(request.key)
            return Page(state.revision, {} if item is None else {request.key: item})
        if isinstance(request, Scan):
            return self._page(request)
        with anyio.move_on_after(FOLLOW_S * request.waits):
            while state.updates(request.prefix, request.after) == []:
                await self._updated.wait()
        return self._recent(request)

    def _page(self, request: Scan) -> Page:
        items: dict[str, Item] = {}
        size = 0
        for key, item in self._state.items(request.prefix, request.after):
            if size > _ANSWER_BYTES:
                return Page(self._state.revision, items, more=True)
            items[key] = item
            size += _size(key, item)
        return Page(self._state.revision, items)

    def _recent(self, request: Follow) -> Changes:
        updates = self._state.updates(request.prefix, request.after)
        if updates is None:
            return Changes(self._state.revision, None)
        size = 0
        for count, update in enumerate(updates):
            if size > _ANSWER_BYTES:
                return Changes(updates[count - 1].revision, updates[:count])
            size += sum(_size(key, item) for key, item in update.items.items())
        return Changes(self._state.revision, updates)


def _size(key: str, item: Item | None) -> int:
    return len(key.encode()) + len(item.value if item else b"") + _ITEM_BYTES
