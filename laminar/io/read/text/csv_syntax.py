"""CSV record boundaries and quoting. No I/O.

Arrow's parser accepts any quoting: an unclosed quote swallows the following rows. It therefore
only gets records that were validated here. All quantifiers are possessive, so matching is linear.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from laminar.io.input_options import CsvOptions
from laminar.io.read.text.csv_layout import is_value
from laminar.io.read.text.records import Record

LINE_END: Final = re.compile(rb"\r\n?+|\n")
VECTORISED_BYTES_MAX: Final = 5 << 20
"""The positions of quotes take eight bytes each, which is too much for a very long record."""


def count_lines(text: bytes) -> int:
    """The number of line ends: LF, CRLF or CR."""
    codes = np.frombuffer(text, np.uint8)
    ends = codes == ord("\n")
    if b"\r" in text:
        returns = codes == ord("\r")
        returns[:-1] &= ~ends[1:]
        ends |= returns
    return int(np.count_nonzero(ends))


class Syntax:
    """One CSV dialect. Every text passed to it starts at a record boundary."""

    def __init__(self, delimiter: str, options: CsvOptions, *, trim: bool, lenient: bool) -> None:
        """``trim`` ignores spaces around fields; ``lenient`` allows text after a closing quote."""
        self._delimiter, self._quote = delimiter.encode(), options.quote.encode()
        self._escape = b"" if options.escape == options.quote else options.escape.encode()
        self._trim = trim and delimiter != " "
        mark, quote, escape = map(re.escape, (self._delimiter, self._quote, self._escape))
        opening = quote or rb"(?!)"
        escaped = rb"|%b[\s\S]" % escape if escape else b""
        # Not (?:…)*+: before Python 3.11.5, it keeps what a failed repetition has consumed.
        body = rb"(?>[^%b%b]++|%b%b%b)*+" % (quote, escape, quote, quote, escaped) if quote else b""
        plain, pad = rb"[^%b\r\n]*+" % mark, rb" *+" if self._trim else b""
        field = rb"%b(?:%b%b%b%b|(?!%b)%b)" % (pad, opening, body, quote, pad, opening, plain)
        if lenient and quote == b'"' and not escape:  # within one line, so no row is swallowed
            field = rb'(?>"(?>[^"\r\n]++|"")*+"%b|%b)' % (plain, field)
        record = rb"%b(?>%b%b)*+(?:%b)" % (field, mark, field, LINE_END.pattern)
        self._field = re.compile(rb"(%b)(%b|%b)" % (field, mark, LINE_END.pattern))
        self._record = re.compile(record)
        self._records = re.compile(rb"(?>%b)*+" % record)
        self._unfinished = re.compile(
            rb"(?>%b%b)*+(?:%b|%b%b%b(?:%b)?)\Z" % (field, mark, field, pad, opening, body, escape)
        )
        self._escaped = re.compile(rb"%b(%b|%b)" % (escape, escape, opening))
        self._beside_quote = np.zeros(256, np.bool_)
        self._beside_quote[list(self._delimiter + self._quote + b"\r\n")] = True

    def valid_bytes(self, text: bytes) -> int:
        """The length of the complete, correctly quoted records at the start of ``text``."""
        end = _last_line_end(text, len(text))
        if not self._quote or self._quote not in text or not end:
            return end
        if not self._escape and end <= VECTORISED_BYTES_MAX:
            codes = np.frombuffer(text, np.uint8, end)
            quotes = np.flatnonzero(codes == self._quote[0])
            # Index -1 wraps around to the final line end, which is right for a quote at 0.
            outside = np.concatenate([codes[quotes[::2] - 1], codes[quotes[1::2] + 1]])
            if self._beside_quote[outside].all():  # so quotes open and close alternately
                while (before := int(np.searchsorted(quotes, end))) % 2:
                    end = _last_line_end(text, int(quotes[before - 1]))
                return end
        return self.valid_end(text, 0)

    def valid_end(self, text: bytes, start: int) -> int:
        """Like :meth:`valid_bytes` from ``start``, in time proportional to the valid part."""
        match = self._records.match(text, start)
        return match.end() if match else start

    def is_unfinished(self, text: bytes, start: int) -> bool:
        """Whether more input could complete the record at ``start``."""
        return self._unfinished.match(text, start) is not None

    def records(self, block: Record) -> Iterator[Record]:
        """The valid records at the start of a block."""
        line, start = block.line, 0
        while match := self._record.match(block.text, start):
            yield Record(line, text := match[0])
            line += text.count(b"\n") + text.count(b"\r") - text.count(b"\r\n")
            start = match.end()

    def width(self, record: bytes) -> int:
        """The number of fields in a valid record."""
        if self._quote not in record:
            return record.count(self._delimiter) + 1
        return sum(1 for _ in self._field.finditer(record))

    def is_empty(self, record: bytes, null: bytes) -> bool:
        """Whether a record has several fields, of which each is blank or ``null``."""
        fields = record.rstrip(b"\r\n").split(self._delimiter)
        return len(fields) > 1 and all(field.strip(b" ") in (b"", null) for field in fields)

    def may_have_empty(self, text: bytes, width: int, null: bytes) -> bool:
        """A fast test of :meth:`is_empty` on :meth:`standard` records of ``width`` fields."""
        rows = {self._delimiter.join([field] * width) for field in (b"", null)}
        starts = (end + row for end in (b"\n", b"\r") if end in text for row in rows)
        return width > 1 and (text.startswith(tuple(rows)) or any(it in text for it in starts))

    def swallows_rows(self, record: bytes) -> bool:
        """Whether each line of a record would be a row, if its quotes were ordinary text.

        A program that quotes fields would double a quote, and prose has spaces after its commas.
        """
        rows = [line.split(self._delimiter) for line in record.splitlines() if line]
        if len(rows) < 2 or {*map(len, rows)} != {self.width(record)} or len(rows[0]) < 2:
            return False
        if 2 * self._quote in record or (self._delimiter + b" " in record and not self._trim):
            return False
        return all(
            is_value(cell.decode(errors="replace")) or not cell
            for first, *others in zip(*rows, strict=True)
            if is_value(first.decode(errors="replace"))
            for cell in others
        )

    def may_swallow_rows(self, text: bytes, width: int) -> bool:
        """A fast test of :meth:`swallows_rows` on records of ``width`` fields."""
        codes = np.frombuffer(text, np.uint8)
        ends = np.flatnonzero(codes == ord("\n" if b"\n" in text else "\r"))
        ends = ends[np.diff(ends, prepend=-1) > len(b"\r\n")]  # without blank lines

        def per_line(mark: bytes) -> Any:
            return np.diff(np.searchsorted(np.flatnonzero(codes == mark[0]), ends), prepend=0)

        is_full = per_line(self._delimiter) == width - 1
        return bool((is_full[:-1] & is_full[1:] & (per_line(self._quote)[:-1] % 2 == 1)).any())

    def fields(self, record: bytes) -> list[bytes]:
        """The fields of a valid record, with their quotes and padding."""
        return [field for field, _ in self._field.findall(record)]

    def value(self, field: bytes) -> str:
        """The text that one of :meth:`fields` stands for."""
        field, quote = self._standard_field(field), self._quote
        if quote and field.startswith(quote):
            inside, _, after = field[1:].rpartition(quote)
            field = inside.replace(2 * quote, quote) + after
        return field.decode()

    def standard(self, text: bytes) -> bytes:
        """Valid records as RFC 4180 writes them: without padding, and with doubled quotes."""
        if not self._trim and not (self._escape and self._escape in text):
            return text
        rewritten = bytearray()
        for match in self._field.finditer(text):
            rewritten += self._standard_field(match[1]) + match[2]
        return bytes(rewritten)

    def _standard_field(self, field: bytes) -> bytes:
        field, quote = field.strip(b" ") if self._trim else field, self._quote
        if self._escape and quote and field.startswith(quote):
            return self._escaped.sub(lambda match: match[1].replace(quote, 2 * quote), field)
        return field


def _last_line_end(text: bytes, before: int) -> int:
    end = text.rfind(b"\n", 0, before) + 1
    return max(end, text.rfind(b"\r", end, before) + 1)
