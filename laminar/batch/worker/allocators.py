"""Settings of allocators, which a worker makes before it imports their libraries."""

from __future__ import annotations

import os
from typing import Final

from laminar.hosting import arrow_build

KEEP_FREED_PAGES: Final = "dirty_decay_ms:-1"
"""Row groups are freed and collected in cycles. jemalloc would unmap their pages under the GIL,
only to fault them in again. A worker near its limit releases them itself."""

RELEASES_PAGES_SINCE: Final = 27
"""In earlier versions of pyarrow, ``release_unused`` has no effect on jemalloc."""

SMALL_LIMIT_BYTES: Final = 512 << 20
"""DataFusion's allocator keeps up to 150 MiB of freed pages, for which a smaller limit has no room.
Returning them at once would slow a query that does not spill by about 40%."""

PURGE_DELAY_MS: Final = "100"
"""For larger limits. With the default of 10, each task would fault in its predecessor's pages. With
1000, the hash tables that an aggregation has outgrown would keep 200 MiB, beyond every budget."""


def keep_freed_pages() -> None:
    """Configure jemalloc, unless the worker could never release the pages that it keeps."""
    if arrow_build.major_version() < RELEASES_PAGES_SINCE:
        return
    given = os.environ.get("JE_ARROW_MALLOC_CONF")
    os.environ["JE_ARROW_MALLOC_CONF"] = ",".join(filter(None, [KEEP_FREED_PAGES, given]))
