"""Reads the start of a CSV file, to find what its options leave open."""

from __future__ import annotations

import re
from itertools import islice
from typing import Final

from laminar.io.input_options import CsvOptions
from laminar.io.read.plan import CsvDialect
from laminar.io.read.text.csv_layout import SAMPLED_ROWS, Layout, LayoutError, is_value, layout_of
from laminar.io.read.text.csv_syntax import LINE_END, Syntax
from laminar.io.read.text.records import Record, TextFile
from laminar.support.option_names import spell
from laminar.support.paths import is_uri

HEAD_BYTES: Final = 64 << 10

_TABS: Final = re.compile(r"\.tsv(\.\w+)?$", re.IGNORECASE)


def head_of(file: TextFile, options: CsvOptions) -> bytes:
    """The first bytes in UTF-8. Raises :class:`~laminar.errors.InputError`."""
    with file.open(options.encoding) as stream:
        return file.read(stream, HEAD_BYTES)


def dialect_of(file: TextFile, options: CsvOptions, head: bytes) -> CsvDialect:
    """All but the decimal mark. Raises :class:`~laminar.errors.InputError` if it is ambiguous."""
    path = file.name.partition("?")[0] if is_uri(file.name) else file.name
    usual = "\t" if _TABS.search(path) else ","
    text = head.decode(errors="replace")  # the reader names the line of a wrong byte
    layout = given = Layout(options.delimiter or usual, options.skip_lines)
    try:
        layout = layout_of(text, options, usual, is_whole=len(head) < HEAD_BYTES)
    except LayoutError as error:
        if file.rules.since_0_8:
            raise file.error(*error.args) from None
    if not file.rules.since_0_8:
        return CsvDialect(*(layout if _was_refused(head, given, options) else given))
    if not options.quote or options.quote.encode() not in head:
        return CsvDialect(*layout)
    syntax = Syntax(layout.delimiter, options, trim=bool(options.trim), lenient=False)
    table = Record(1, _below(head, layout.skip_lines))
    records = [record.text for record in islice(syntax.records(table), SAMPLED_ROWS)]
    return CsvDialect(
        *layout,
        quotes_all=_quotes_all(records, syntax, options.quote.encode()),
        quotes_lines=any(
            len(record.splitlines()) > 1 and not syntax.swallows_rows(record) for record in records
        ),
    )


def check_layout_kept(file: TextFile, options: CsvOptions, head: bytes, read_bytes: int) -> None:
    """Raise if the start of a file that has grown was read with another delimiter or header."""
    if read_bytes < HEAD_BYTES and file.rules.since_0_8:
        before, now = (dialect_of(file, options, part) for part in (head[:read_bytes], head))
        if (before.delimiter, before.skip_lines) != (now.delimiter, now.skip_lines):
            raise file.error(
                now.skip_lines + 1,
                "the added rows show another header or delimiter than the first ones were read "
                f"with: set {spell('--csv-skip')} and {spell('--csv-delimiter')}, and start over",
            )


def _below(head: bytes, lines: int) -> bytes:
    return b"".join(LINE_END.split(head, lines)[lines:]) if lines else head


def _quotes_all(records: list[bytes], syntax: Syntax, quote: bytes) -> bool:
    """Whether every field has quotes, even a number."""
    has_value = False
    for record in filter(bytes.strip, records):
        fields = syntax.fields(record)
        if not all(field.startswith(quote) for field in fields):
            return False
        has_value = has_value or any(is_value(it[1:-1].decode(errors="replace")) for it in fields)
    return has_value


def _was_refused(head: bytes, given: Layout, options: CsvOptions) -> bool:
    """Whether releases up to 0.7 refused this header. Their stored jobs read others as before."""
    header, *_ = LINE_END.split(_below(head, given.skip_lines).lstrip(), 1)
    names = header.split(given.delimiter.encode())
    return (not options.names and len(names) != 2 and not any(names[1:])) or header == b"sep=,"
