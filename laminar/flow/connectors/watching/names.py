"""The names that files get when they are compressed, rotated, copied or archived. Pure."""

from __future__ import annotations

import os
import re
from typing import Final

from laminar.io.read.sources import COMPRESSED

_ROTATION: Final = re.compile(
    r"(\.(?:csv|tsv|jsonl?|ndjson|log|txt))[.-]\d[\d_.-]*?(\.[a-z]\w*)?$", re.IGNORECASE
)
_SEPARATOR: Final = re.compile(r"[-_. ]+")


def is_compressed(name: str) -> bool:
    """Whether a file has the extension of a compression format."""
    return os.path.splitext(name)[1].lower() in COMPRESSED


def unrotated(name: str) -> str:
    """A name without the number or date that follows its extension, as in ``app.jsonl.1.gz``."""
    return _ROTATION.sub(r"\1\2", name)


def uncompressed(name: str) -> str:
    """A name without the extension of its compression."""
    return os.path.splitext(name)[0] if is_compressed(name) else name


def namesake(name: str) -> tuple[str, ...]:
    """Equal for files of one name and partition in any folders."""
    *folders, base = name.split("/")
    return *(folder for folder in folders if "=" in folder), base


def is_derived(name: str, original: str) -> bool:
    """Whether ``name`` is what compression or rotation make of ``original``.

    Other names may be those of independent files, such as ``votes_north.csv`` and ``votes.csv``.
    """
    return uncompressed(original) in (uncompressed(name), uncompressed(unrotated(name)))


def originals(name: str) -> list[str]:
    """The names that ``name`` extends: ``a.csv`` for ``a.csv.gz``, ``a-1.csv`` or ``old/a.csv``.

    All of them have the same partition values.
    """
    *folders, base = name.split("/")
    plain = uncompressed(base)
    extension = os.path.splitext(unrotated(plain))[1]
    stems = (plain[: separator.start()] for separator in _SEPARATOR.finditer(plain))
    extended = (stem if stem.endswith(extension) else stem + extension for stem in stems)
    bases = dict.fromkeys([base, plain, *extended])
    # A folder may have been added anywhere, or several in front.
    places = [folders[start:] for start in range(len(folders) + 1)]
    places += [folders[:gap] + folders[gap + 1 :] for gap in range(1, len(folders))]
    prefixes = dict.fromkeys("".join(f"{folder}/" for folder in place) for place in places)
    keys = name.count("=") - base.count("=")
    names = (prefix + it for prefix in prefixes if prefix.count("=") == keys for it in bases)
    return [original for original in names if original != name]
