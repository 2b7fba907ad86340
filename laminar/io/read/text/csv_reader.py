"""Reading CSV files: rows as they are in the file, every column as text.

RFC 4180: quoted fields may hold line breaks, and a record may be of any length.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, Self

import pyarrow as pa
import pyarrow.csv as pacsv

from laminar.errors import InputError
from laminar.io.input_options import CsvOptions
from laminar.io.read.sources import locate

open_csv: Any = pacsv.open_csv

BLOCK_BYTES_MAX: Final = 1 << 30
"""A record must fit a block; blocks grow up to this size when one does not."""

BLOCK_GROWTH: Final = 4
MORE_COLUMNS: Final = re.compile(r"Expected (\d+) columns, got (\d+)")
SEPARATOR_LINE: Final = re.compile(rb"(?:\xef\xbb\xbf)?sep=(.)\r?\n", re.IGNORECASE)
"""What Excel wants above the header."""

BLOCK_TOO_SMALL: Final = re.compile("increase block size|cannot infer number of columns")
"""What Arrow says of a record, or a header, that is longer than a block. Nothing else tells."""

DECODED_BYTES_MAX: Final = 1 << 30
"""How far an unreadable file is searched for what is not UTF-8."""


UTF16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)

OTHER_DELIMITERS: Final = ";\t|"
"""What else is found between fields. One in the name of the only column has not been meant."""

_TABS: Final = re.compile(r"\.tsv(\.\w+)?$", re.IGNORECASE)


def read_text(
    name: str,
    block_bytes: int,
    options: CsvOptions = CsvOptions(),  # noqa: B008 - a value that never changes
    *,
    header: Sequence[str] = (),
    wanted: Collection[str] | None = None,
) -> Iterator[pa.RecordBatch]:
    """The rows of a file in order, all columns as text.

    Null is a field that is empty or, if there are ``options.nulls``, one of them. ``header`` has
    the names of all columns, in any order, if they are known; only those ``wanted`` are read, if it
    has some of them. There is at least one batch, which may be empty. Raises
    ``pyarrow.ArrowInvalid`` for what is no CSV, and :class:`~laminar.errors.InputError` for what is
    in another encoding.
    """
    done = 0
    while True:
        again = done  # rows that were read with smaller blocks, before one that did not fit
        try:
            for batch in _read_blocks(name, block_bytes, options, header, wanted):
                fresh = batch.slice(again)
                again -= batch.num_rows - fresh.num_rows
                done += fresh.num_rows
                yield fresh
        except (pa.ArrowInvalid, UnicodeError) as error:
            too_small = BLOCK_TOO_SMALL.search(str(error))
            if block_bytes >= BLOCK_BYTES_MAX or not too_small:
                _check_encoding(name, options.encoding)
                if too_small:
                    raise InputError(
                        f"{name}: a quoted field does not end, or a record is larger than 1 GiB"
                    ) from error
                count = MORE_COLUMNS.search(str(error))
                if count is not None and int(count[1]) < int(count[2]):
                    raise InputError(
                        f"{name}: a row has {count[2]} columns, and the header {count[1]}: if "
                        "there are other lines above the header, --csv-skip leaves them out "
                        f"({error})"
                    ) from error
                raise
            block_bytes = min(BLOCK_BYTES_MAX, block_bytes * BLOCK_GROWTH)
        else:
            return


def _read_blocks(
    name: str,
    block_bytes: int,
    options: CsvOptions,
    header: Sequence[str],
    wanted: Collection[str] | None,
) -> Iterator[pa.RecordBatch]:
    delimiter = options.delimiter or ("\t" if _TABS.search(locate(name)[1]) else ",")
    columns = options.names or header
    if not columns:
        with _Text(name, options.encoding) as stream:
            head = stream.read(block_bytes)
        if not head:
            raise InputError(f"{name}: empty, without even a header: leave it out")
        separator = SEPARATOR_LINE.match(head)
        if separator is not None and not options.skip_lines:
            mark = separator[1].decode()
            raise InputError(
                f"{name}: its first line is 'sep={mark}', and no header: "
                f"--csv-skip 1 --csv-delimiter {'TAB' if mark == chr(9) else repr(mark)}"
            )
        columns = _header(head, delimiter, options.skip_lines)
        if options.delimiter is None:
            _check_delimiter(name, columns)
    elif options.names and _is_empty(name):
        yield pa.record_batch({column: pa.array([], pa.string()) for column in columns})
        return
    chosen = [column for column in columns if wanted is None or column in wanted]
    with (
        _Text(name, options.encoding) as stream,
        open_csv(
            stream,
            read_options=pacsv.ReadOptions(
                use_threads=False,
                block_size=block_bytes,
                skip_rows=options.skip_lines,
                column_names=list(options.names) or None,
            ),
            parse_options=pacsv.ParseOptions(
                delimiter=delimiter,
                newlines_in_values=True,
                ignore_empty_lines=len(columns) != 1,  # of one column they are empty fields
            ),
            convert_options=pacsv.ConvertOptions(
                include_columns=chosen if len(set(columns)) == len(columns) else [],
                column_types=dict.fromkeys(columns, pa.string()),
                null_values=list(options.nulls) or [""],
                strings_can_be_null=True,
            ),
        ) as reader,
    ):
        yield pa.RecordBatch.from_pylist([], schema=reader.schema)
        yield from reader


def _is_empty(name: str) -> bool:
    with _open(name, "utf-8") as stream:
        return not stream.read(1)


def _check_delimiter(name: str, columns: Sequence[str]) -> None:
    """Raise :class:`~laminar.errors.InputError` for a header that another delimiter divides."""
    other = next((mark for mark in OTHER_DELIMITERS if mark in columns[0]), None)
    if len(columns) == 1 and other is not None:
        raise InputError(
            f"{name}: its only column would be {columns[0]!r}: say what is between the fields, "
            f"as with --csv-delimiter {'TAB' if other == chr(9) else repr(other)}"
        )


def _header(head: bytes, delimiter: str, skip_lines: int) -> list[str]:
    """The names of the columns; without a look at the values, which Arrow is slow to guess from."""
    options = pacsv.ReadOptions(
        use_threads=False,
        block_size=len(head) + 2,
        skip_rows=skip_lines,
        skip_rows_after_names=2**31 - 1,
    )
    parsing = pacsv.ParseOptions(delimiter=delimiter, newlines_in_values=True)
    file = pa.BufferReader(head + b"\n\n")  # Arrow wants something behind the header
    with open_csv(file, read_options=options, parse_options=parsing) as reader:
        names: list[str] = reader.schema.names
        return names


class _Text:
    """A file's text in UTF-8, no read of which ends between a carriage return and a line feed.

    Arrow drops a line feed that begins a block when the one before ended with a carriage return,
    also within quotes.
    """

    closed = False

    def __init__(self, name: str, encoding: str) -> None:
        self._name = name
        self._stream = _open(name, encoding)
        self._begun = False
        self._held = b""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.close()

    def read(self, size: int) -> bytes:
        """The next bytes; none at the end."""
        data: bytes = self._held + self._stream.read(size - len(self._held))
        if not self._begun and data.startswith(UTF16_MARKS):
            self._stream.close()
            self._stream = _open(self._name, "utf-16")
            data = self._stream.read(size)
        self._begun = True
        self._held = b"\r" if len(data) > 1 and data.endswith(b"\r") else b""
        return data[:-1] if self._held else data

    def close(self) -> None:
        """Whoever opened this leaves its block."""


def _open(name: str, encoding: str) -> Any:
    filesystem, path = locate(name)
    stream = filesystem.open_input_stream(path, compression="detect")
    if codecs.lookup(encoding).name == "utf-8":
        return stream
    return pa.transcoding_input_stream(stream, encoding, "utf-8")


def _check_encoding(name: str, encoding: str) -> None:
    """Raise :class:`~laminar.errors.InputError` for the first byte that is not of ``encoding``."""
    decoder = codecs.getincrementaldecoder(encoding)()
    offset = 0
    with _open(name, "utf-8") as stream:
        while offset < DECODED_BYTES_MAX and (chunk := stream.read(1 << 20)):
            held = len(decoder.getstate()[0])
            try:
                decoder.decode(chunk)
            except UnicodeDecodeError as error:
                raise InputError(
                    f"{name}: not {encoding.upper()} text (byte 0x{error.object[error.start]:02x} "
                    f"at offset {offset - held + error.start:,}): name its encoding, "
                    "as with --csv-encoding cp1252"
                ) from error
            offset += len(chunk)
