"""Splits a JSON file into blocks of records: lines, or the objects of a multi-line document."""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import numpy as np

from laminar.io.read.text.records import UTF16_MARKS, Record, TextFile

PIECE_BYTES: Final = 16 << 20
"""Uncompressed JSON lines are read in parallel, in ranges of this size."""

HEAD_BYTES: Final = 64 << 10
DEPTH_MAX: Final = 48
"""Arrow's parser overflows the stack on deep nesting, and Parquet readers refuse deeper lists."""

TOO_DEEP: Final = f"objects and arrays are nested more than {DEPTH_MAX} levels deep"

_DOCUMENT: Final = re.compile(rb'\s*+(?:\[\s*+[{\]]|\{(?:[^\n]*[,\[{])?[ \r]*+\n\s*+")')
"""The start of an array of objects, or of an object that continues on the next line."""

_SPACE: Final = re.compile(r"\s*")
_NOT_OPENING: Final = bytes(set(range(256)) - set(b"[{\n"))
_NOT_STRUCTURE: Final = bytes(set(range(256)) - set(b'[]{}"'))
_BRACKETS: Final = bytes.maketrans(b"{}", b"[]")

_NEXT: Final = {
    ("outside", "{"): "outside",
    ("outside", "["): "first",
    ("first", "{"): "after",
    ("first", "]"): "outside",
    ("after", ","): "next",
    ("after", "]"): "outside",
    ("next", "{"): "after",
}
"""The grammar of a document, as state transitions. ``{`` stands for a whole object."""


@dataclass(frozen=True, slots=True)
class Block:
    """Whole lines of JSON."""

    text: bytes
    records: Callable[[], list[Record]]
    """The lines that are not blank. Numbers count from the start of the piece."""


def is_divisible(file: TextFile) -> bool:
    """Whether a range of the file can be read on its own."""
    if file.compression:
        return False
    with file.raw() as raw:
        head = raw.read(HEAD_BYTES).removeprefix(codecs.BOM_UTF8)
    return not head.startswith(UTF16_MARKS) and not _DOCUMENT.match(head)


def blocks_of(file: TextFile, piece: int | None = None) -> Iterator[Block]:
    """All records of a file, or the lines that start in a piece."""
    if piece is None:
        with file.open() as stream:
            document = _DOCUMENT.match(stream.read(HEAD_BYTES))
        with file.open() as stream:
            yield from _objects(file, stream) if document else _lines(file, stream, None)
        return
    with file.raw() as raw:
        if piece:
            raw.seek(piece * PIECE_BYTES - 1)
        elif raw.read(len(codecs.BOM_UTF8)) != codecs.BOM_UTF8:
            raw.seek(0)
        while piece and raw.tell() < (piece + 1) * PIECE_BYTES and (part := raw.read(HEAD_BYTES)):
            if (newline := part.find(b"\n")) >= 0:  # this line belongs to an earlier piece
                raw.seek(raw.tell() - len(part) + newline + 1)
                break
        yield from _lines(file, raw, piece)


def lines_before(file: TextFile, piece: int | None) -> int:
    """How many lines start before a piece. This reads them, so it is meant for error messages."""
    if not piece:
        return 0
    lines, end = 1, piece * PIECE_BYTES - 1
    with file.raw() as raw:
        while data := raw.read(min(file.block_bytes, end - raw.tell())):
            lines += data.count(b"\n")
    return lines


def is_too_deep(text: bytes) -> bool:
    """Whether a line exceeds ``DEPTH_MAX``; exact up to the first syntax error."""
    if b"[" * (DEPTH_MAX + 1) not in text.translate(_BRACKETS, _NOT_OPENING):
        return False
    marks = text.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_BRACKETS, _NOT_STRUCTURE)
    codes = np.frombuffer(marks, np.uint8)
    codes = codes[~np.logical_xor.accumulate(codes == ord('"'))]
    steps = (codes == ord("[")).view(np.int8) - (codes == ord("]")).view(np.int8)
    # The sum passes the limit before it can overflow.
    return bool((np.cumsum(steps, dtype=np.int8) > DEPTH_MAX).any())


def syntax_fault(error: json.JSONDecodeError) -> str:
    """The cause of a syntax error, naming the common mistakes."""
    before, rest = error.doc[: error.pos].rstrip(), error.doc[error.pos :].strip()
    if rest.startswith(("//", "/*", "#")):
        return "JSON does not allow comments"
    if re.match(r",\s*([\]}]|$)", rest) or (before.endswith(",") and rest.startswith(("]", "}"))):
        return "JSON does not allow a trailing comma"
    found = repr(rest[:20]) if rest else "the end of the line"
    return f"invalid JSON: {error.msg.removesuffix(' at')} at {found}"


def _lines(file: TextFile, stream: Any, piece: int | None) -> Iterator[Block]:
    remaining = 2**62 if piece is None else (piece + 1) * PIECE_BYTES - stream.tell()
    held, line = b"", 1
    while remaining > 0:
        if len(held) >= file.record_bytes_max:
            raise file.error(lines_before(file, piece) + line, file.too_long)
        data = stream.read(file.read_size(len(held)))
        held += data or b"\n"
        end = held.find(b"\n", remaining - 1) + 1 or held.rfind(b"\n") + 1
        text, held = held[:end], held[end:]
        if text and not text.isspace():
            yield Block(text, partial(_numbered, text, line))
        line += int(np.count_nonzero(np.frombuffer(text, np.uint8) == ord("\n")))
        remaining = remaining - end if data else 0


def _numbered(text: bytes, first: int) -> list[Record]:
    lines = enumerate(text.split(b"\n"), first)
    return [Record(number, line + b"\n") for number, line in lines if line.strip()]


def _objects(file: TextFile, stream: Any) -> Iterator[Block]:
    """The objects of a document, one per line. A syntax error leaves no place to continue at."""
    decode = json.JSONDecoder(parse_int=str).raw_decode
    held, line, state, ended = "", 1, "outside", False
    while not ended:
        data = stream.read(file.read_size(len(held)))
        # Latin-1 maps bytes to characters one to one, so a block may end within a character.
        held, ended, start = held + data.decode("latin-1"), not data, 0
        records: list[Record] = []
        while space := _SPACE.match(held, start):
            start, line = space.end(), line + space[0].count("\n")
            if start == len(held):
                break
            if (state, held[start]) not in _NEXT:
                fault = json.JSONDecodeError("Expecting objects separated by commas", held, start)
                raise file.error(line, syntax_fault(fault))
            try:
                end = decode(held, start)[1] if held[start] == "{" else start + 1
            except RecursionError:
                raise file.error(line, TOO_DEEP) from None
            except json.JSONDecodeError as error:
                cut_off = "\n" not in held[error.pos :]
                if cut_off and len(held) - start >= file.record_bytes_max:
                    raise file.error(line, f"invalid JSON, or {file.too_long}") from error
                if cut_off and not ended:
                    break
                line += held.count("\n", start, error.pos)
                raise file.error(line, syntax_fault(error)) from error
            text = held[start:end]
            if text[0] == "{":
                records.append(Record(line, text.replace("\n", " ").encode("latin-1") + b"\n"))
            start, line, state = end, line + text.count("\n"), _NEXT[state, text[0]]
        held = held[start:]
        if records:
            yield Block(b"".join(record.text for record in records), records.copy)
    if state != "outside":
        raise file.error(line, "the array is not closed; the file may be truncated")
