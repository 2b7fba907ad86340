"""Sort keys of ``--sort-by``: columns, each with a direction and a null order."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from laminar.errors import ConfigError
from laminar.support.option_names import spell

_KEY: Final = re.compile(
    r"(?P<column>.+?)(?:\s+(?P<direction>asc|desc))?(?:\s+nulls\s+(?P<nulls>first|last))?",
    re.IGNORECASE | re.DOTALL,
)


class SortKey(NamedTuple):
    """A column to sort by. By default, nulls sort last in both directions."""

    column: str
    descending: bool = False
    nulls_first: bool = False
    categories: tuple[str, ...] = ()
    """The categories as text, in sort order, if the column defines its own order."""

    @classmethod
    def parse(cls, text: str, *, nulls_low: bool = False) -> SortKey:
        """``ts``, ``ts desc``, ``ts desc nulls first``.

        With ``nulls_low``, nulls sort below all values by default, as in Spark.
        Raises :class:`~laminar.errors.ConfigError` when there is no column.
        """
        match = _KEY.fullmatch(text.strip())
        if match is None:
            raise ConfigError(f"{spell('--sort-by')} must name one or more columns")
        direction, nulls = (match[part] or "" for part in ("direction", "nulls"))
        descending = direction.lower() == "desc"
        nulls_first = nulls.lower() == "first" if nulls else nulls_low and not descending
        return cls(match["column"], descending, nulls_first)

    def __str__(self) -> str:
        direction = "desc" if self.descending else "asc"
        nulls = "first" if self.nulls_first else "last"
        return f"{self.column} {direction} nulls {nulls}"
