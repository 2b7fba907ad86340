"""Settings for Arrow's jemalloc and DataFusion's mimalloc.

Both allocators read environment variables, which a worker sets before it imports their libraries.
"""

from __future__ import annotations

import os
from typing import Final

from laminar.hosting import arrow_build

KEEP_FREED_PAGES: Final = "dirty_decay_ms:-1"
"""The option that keeps jemalloc from returning freed pages to the system.

A worker fills and frees row groups in cycles. By default, jemalloc would unmap their pages under
the GIL, only to fault them in again. A worker near its memory limit releases the pages itself.
"""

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
    options = KEEP_FREED_PAGES
    if inherited_options := os.environ.get("JE_ARROW_MALLOC_CONF"):
        options += f",{inherited_options}"  # a later option overrides an earlier one
    os.environ["JE_ARROW_MALLOC_CONF"] = options
