"""Compares the bytes of watched files with each other, and with the hashes that lanes record."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Generator, Iterable
from contextlib import closing, suppress
from typing import Final, NamedTuple

from laminar.io.read.access.input_file import InputFile
from laminar.io.read.text.records import TextFile
from laminar.state.snapshot import Json

BLOCK_BYTES: Final = 1 << 20

_MD5: Final = re.compile(r'"?([0-9a-f]{32})"?')
"""In S3, the entity tag of an object that was uploaded in one part is its MD5 hash."""


class Prefix(NamedTuple):
    """A recorded version with which a file starts."""

    version: Json
    is_whole: bool
    ends_within_line: bool
    """Whether the file continues the last line of that version."""


def blocks(location: str, *, decompresses: bool) -> Generator[bytes]:
    """The bytes of a file. Raises ``OSError``."""
    with TextFile(location).decompressed() if decompresses else InputFile(location).open() as file:
        while block := file.read(BLOCK_BYTES):
            yield block


def plain_hash(location: str) -> str | None:
    """The content hash of what a local file decompresses to; None if that fails."""
    digest = hashlib.sha256()
    try:
        for block in blocks(location, decompresses=True):
            digest.update(block)
    except OSError:  # reading its rows reports that
        return None
    return digest.hexdigest()[:16]


def prefixes(location: str, versions: Iterable[Json], *, decompresses: bool) -> list[Prefix]:
    """Those of ``versions`` with which a file starts, in one pass over it."""
    wanted = sorted(versions, key=lambda version: version[0])
    is_md5 = any(_MD5.fullmatch(version[-1]) for version in wanted)
    digest = hashlib.md5(usedforsecurity=False) if is_md5 else hashlib.sha256()
    found: list[Prefix] = []
    hashed_bytes, rest, last = 0, b"", b""
    # A file that is gone or truncated starts with nothing more; reading its rows reports that.
    with suppress(OSError), closing(blocks(location, decompresses=decompresses)) as content:
        for version in wanted:
            while hashed_bytes < version[0]:
                if not (rest := rest or next(content, b"")):
                    return found
                part = rest[: version[0] - hashed_bytes]
                digest.update(part)
                hashed_bytes, rest, last = hashed_bytes + len(part), rest[len(part) :], part[-1:]
            if digest.hexdigest().startswith(version[-1].strip('"')):
                rest = rest or next(content, b"")
                is_cut = last not in b"\r\n\0" and rest[:1] not in b"\r\n"  # \0 is in UTF-16
                found.append(Prefix(version, not rest, is_cut))
    return found


def starts_with(location: str, version: Json) -> bool:
    """Whether the stored bytes of a file begin with the content of ``version``."""
    return bool(prefixes(location, [version], decompresses=False))


def is_start_of(copy: str, original: str) -> bool:
    """Whether a file, which may be half compressed, has nothing but the start of another."""
    rest, is_readable = b"", True
    with closing(blocks(original, decompresses=True)) as whole:
        try:
            for block in blocks(copy, decompresses=True):
                is_readable = False  # until the original has given as much
                while len(rest) < len(block) and (more := next(whole, b"")):
                    rest += more
                if not rest.startswith(block):
                    return False
                rest, is_readable = rest[len(block) :], True
        except OSError:
            return is_readable
    return True
