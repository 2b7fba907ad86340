"""What the CSV and JSON readers share: decoding, the record limit, and locating bad records."""

from __future__ import annotations

import codecs
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeVar

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.memory_budget import (
    MIB,
    RECORD_BYTES_MAX,
    RECORD_BYTES_MIN,
    RECORD_COPIES,
    STREAM_LIMIT_BYTES,
)
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.plan import Rules
from laminar.io.read.sources import reason
from laminar.support.option_names import spell
from laminar.support.paths import is_uri

UTF16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
CAUSE_CHARACTERS_MAX: Final = 300

_CODECS: Final[dict[str, Any]] = {".gz": "gzip", ".zst": "zstd", ".bz2": "bz2", ".lz4": "lz4"}

T = TypeVar("T")


class EmptyFileError(InputError):
    """A text file has neither rows nor a header, and therefore no schema."""


class Record(NamedTuple):
    """The text of one or more rows, and the line of the file on which it starts."""

    line: int
    text: bytes


@dataclass(frozen=True, slots=True)
class TextFile:
    """A text file, and how to treat its records."""

    name: str
    block_bytes: int = MIB
    record_bytes_max: int = RECORD_BYTES_MIN
    on_bad_row: Callable[[str, Record, str], None] | None = None
    """Called with the file name, record and cause. Without it, a bad row is an error."""
    rules: Rules = Rules.CURRENT
    before_growing: Callable[[int], None] | None = None
    """Called with the size of an incomplete record before more of it is read. May block."""
    memory_limit_bytes: int = STREAM_LIMIT_BYTES
    """Limits the JSON fields that are inferred."""
    opened: InputFile | None = None
    """Saves the requests that open a remote file again."""
    lines_before: Callable[[], int] = int
    """Counts the lines that precede line 1, if only a part of the file is read."""

    @property
    def compression(self) -> str | None:
        """The codec that the file's extension indicates."""
        path = self.name.partition("?")[0] if is_uri(self.name) else self.name
        return _CODECS.get(os.path.splitext(path)[1].lower())

    def raw(self) -> Any:
        """The bytes as they are stored, as a ``pyarrow.NativeFile``."""
        return (self.opened or InputFile(self.name)).open()

    def open(self, encoding: str = "utf-8") -> Any:
        """A decompressed UTF-8 stream without a byte order mark."""
        with self.decompressed() as stream:
            mark = stream.read(len(codecs.BOM_UTF8))
        stream = self.decompressed()
        if mark == codecs.BOM_UTF8:
            stream.read(len(mark))
            return stream
        encoding = "utf-16" if mark.startswith(UTF16_MARKS) else codecs.lookup(encoding).name
        return pa.transcoding_input_stream(stream, encoding, "utf-8")

    def decompressed(self) -> Any:
        """The bytes in the file's own encoding, as a ``pyarrow.NativeFile``."""
        if self.compression is None:
            return self.raw()
        # A codec reads little at a time, and each read of a remote file is a request.
        arrow: Any = pa
        return arrow.input_stream(arrow.input_stream(self.raw(), None, MIB), self.compression)

    def read(self, stream: Any, size: int) -> bytes:
        """Read from the result of :meth:`open`."""
        try:
            return bytes(stream.read(size))
        except UnicodeError as error:
            raise InputError(f"{self.name}: {error}: {encoding_hint()}") from error

    def read_size(self, held_bytes: int) -> int:
        """How much to read after an incomplete record: doubles it, up to the limit."""
        if self.before_growing is not None:
            self.before_growing(held_bytes)
        return min(max(self.block_bytes, held_bytes), self.record_bytes_max - held_bytes)

    def reject(self, record: Record, cause: str) -> None:
        """Report a bad row, or raise :class:`~laminar.errors.InputError`."""
        if self.on_bad_row is None:
            raise self.error(
                record.line, f"{cause} ({spell('--bad-rows')} PATH skips and lists such rows)"
            )
        self.on_bad_row(self.name, record, cause)

    def error(self, line: int, cause: str) -> InputError:
        """An error that names the file and line."""
        return InputError(f"{self.name}: line {self.lines_before() + line:,}: {cause}")

    @property
    def too_long(self) -> str:
        """The cause to report for a record past the limit."""
        limit = self.record_bytes_max // MIB
        remedy = f"{spell('--memory-limit')} must be {RECORD_COPIES} times its size"
        if self.record_bytes_max >= RECORD_BYTES_MAX:
            remedy = "split its values"
        return f"the record is longer than {limit:,} MiB; {remedy}"


def bisect(
    records: Sequence[Record], parse: Callable[[bytes], T], reject: Callable[[Record, str], None]
) -> Iterator[T]:
    """Parse runs of records in order, and reject each record that fails on its own."""
    if not records:
        return
    try:
        parsed = parse(b"".join(record.text for record in records))
    except (ValueError, pa.ArrowTypeError) as error:
        cause = reason(error)[:CAUSE_CHARACTERS_MAX].removesuffix(" in row 0")
    else:
        yield parsed
        return
    if len(records) == 1:
        reject(records[0], cause)
    else:
        yield from bisect(records[: len(records) // 2], parse, reject)
        yield from bisect(records[len(records) // 2 :], parse, reject)


def encoding_fault(text: bytes) -> str | None:
    """Why ``text`` is not UTF-8, or None if it is."""
    try:
        text.decode()
    except UnicodeDecodeError as error:
        return f"not UTF-8 text (byte 0x{text[error.start]:02x})"
    return None


def encoding_hint() -> str:
    """The remedy for a CSV file that is not in its stated encoding."""
    return f"specify the encoding, as with {spell('--csv-encoding', 'cp1252')}"
