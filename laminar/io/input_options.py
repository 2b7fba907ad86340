"""Input options as users give them, validated without accessing any file.

Cheap to import, like every module that the driver needs.
"""

from __future__ import annotations

import codecs
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, get_args

from laminar.config.arguments import checks_arguments
from laminar.config.places import writable_place
from laminar.errors import ConfigError
from laminar.io.read.plan import SourceFormat
from laminar.support.option_names import spell, spell_select


@checks_arguments()
@dataclass(frozen=True, slots=True, kw_only=True)
class CsvOptions:
    """The dialect of CSV input. Invalid values raise :class:`~laminar.errors.ConfigError`."""

    delimiter: str | None = None
    """The field delimiter; by default the comma, tab, semicolon or bar of the first lines."""
    skip_lines: int = 0
    """Lines to skip before the header or first row. By default, a title is recognised."""
    names: tuple[str, ...] = ()
    """The columns of files without a header."""
    nulls: tuple[str, ...] = ()
    """Null markers for all columns. With any, an empty field in a text column is a string."""
    strict_nulls: bool = False
    """An unquoted empty field or marker is null in every column; a quoted one is a string."""
    types: Mapping[str, str] = field(default_factory=dict)
    """Types of some columns, by name; see :data:`~laminar.io.read.text.csv_types.TYPE_NAMES`."""
    all_text: bool = False
    """Disable type inference: columns not in ``types`` are text."""
    decimal_comma: bool = False
    """Use a comma as the decimal separator, even if the file does not show it."""
    encoding: str = "utf-8"
    """A Python codec name. UTF-16 with a byte order mark is detected automatically."""
    quote: str = '"'
    """The character that encloses fields; empty if quotes are ordinary text."""
    escape: str = ""
    """The character that escapes a quote within a quoted field. Spark writes a backslash.

    The quote itself states that a quoted field may have lines that look like rows.
    """
    trim: bool | None = None
    """Remove spaces around fields. By default, column names are trimmed, and values are too if the
    header has a space after every delimiter."""
    thousands: str = ""
    """The thousands separator of numbers."""
    date_order: Literal["dmy", "mdy"] | None = None
    """How to read dates like ``05/01/2026``, and years of two digits (1969 to 2068)."""

    def __post_init__(self) -> None:
        if isinstance(self.nulls, Mapping):  # as for pandas; its keys would be the markers
            raise ConfigError("nulls must be a list (each text), which applies to all columns")
        delimiter = self.delimiter
        if delimiter is not None and not (len(delimiter) == 1 and delimiter.isascii()):
            raise ConfigError(
                f"{spell('--csv-delimiter')} must be one ASCII character, got {delimiter!r}"
            )
        if delimiter is not None and delimiter in '"\r\n':
            raise ConfigError(f"{spell('--csv-delimiter')} cannot be {delimiter!r}")
        for option, mark in (
            (spell("--csv-quote"), self.quote),
            (spell("--csv-escape"), self.escape),
        ):
            if len(mark) > 1 or not mark.isascii() or mark.isspace() or mark == (delimiter or ","):
                raise ConfigError(
                    f"{option} must be one ASCII character other than the delimiter, got {mark!r}"
                )
        point = "," if self.decimal_comma else "."
        if len(self.thousands) > 1 or self.thousands.isalnum() or self.thousands in (point, "-"):
            raise ConfigError(
                f"{spell('--csv-thousands')} must be one separator other than the decimal mark, "
                f"got {self.thousands!r}"
            )
        if self.date_order not in (None, "dmy", "mdy"):
            raise ConfigError(
                f"{spell('--csv-date-order')} must be dmy or mdy, got {self.date_order!r}"
            )
        if self.skip_lines < 0:
            raise ConfigError(
                f"{spell('--csv-skip')} must be a number of lines, got {self.skip_lines}"
            )
        if len(set(self.names)) < len(self.names) or not all(self.names):
            raise ConfigError(f"{spell('--csv-names')} must give every column a unique name")
        try:
            codecs.lookup(self.encoding)
        except LookupError:
            raise ConfigError(
                f"{spell('--csv-encoding')}: unknown encoding {self.encoding!r}"
            ) from None


@dataclass(frozen=True, slots=True, kw_only=True)
class InputOptions:
    """Options for reading input. Invalid values raise :class:`~laminar.errors.ConfigError`."""

    select: tuple[str, ...] | None = None
    """The columns to keep, in this order; None keeps all."""
    where: str | None = None
    """An SQL expression: only rows for which it is true are read."""
    union_by_name: bool = False
    """Files may lack columns that others have; they are null there."""
    format: SourceFormat | None = None
    """The format of files without a known extension."""
    csv: CsvOptions = CsvOptions()
    folder_types: Mapping[str, str] = field(default_factory=dict)
    """Types of the columns that partition folders define, by name, as in ``CsvOptions.types``."""
    json_types: Mapping[str, str] = field(default_factory=dict)
    """Types of some top-level JSON fields, by name, as in ``CsvOptions.types``."""
    bad_rows: str | None = None
    """Skip malformed CSV and JSON rows, and list them at this path or URI."""

    def __post_init__(self) -> None:
        if self.bad_rows == "":
            raise ConfigError(f"{spell('--bad-rows')} requires a path")
        if self.bad_rows is not None:
            writable_place(self.bad_rows, spell("--bad-rows"))
        if self.select is not None:
            if not self.select or not all(self.select):
                raise ConfigError(f"{spell_select()} must name one or more columns")
            for column in self.select:
                if self.select.count(column) > 1:
                    raise ConfigError(f"{spell_select()} names column {column!r} twice")
        if self.format not in (None, *get_args(SourceFormat)):
            known = ", ".join(get_args(SourceFormat))
            raise ConfigError(
                f"{spell('--input-format')} must be one of {known}, got {self.format!r}"
            )
        if self.where is not None and not self.where.strip():
            raise ConfigError(f"{spell('--where')} must not be empty")
