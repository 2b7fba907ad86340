"""Facts about the installed pyarrow, from its headers: importing it would choose the allocator."""

from __future__ import annotations

import re
import sys
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path


@cache
def has_jemalloc() -> bool:
    """Whether pyarrow was built with jemalloc."""
    if "pyarrow" in sys.modules:
        return "jemalloc" in import_module("pyarrow").supported_memory_backends()
    return b"#define ARROW_JEMALLOC\n" in _config_header()


def major_version() -> int:
    """The major version of pyarrow; 0 if it was installed without headers."""
    found = re.search(rb"#define ARROW_VERSION_MAJOR (\d+)", _config_header())
    return int(found[1]) if found else 0


def _config_header() -> bytes:
    package = find_spec("pyarrow")
    header = Path((package and package.origin) or "").parent / "include/arrow/util/config.h"
    return header.read_bytes() if header.is_file() else b""
