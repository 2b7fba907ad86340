"""The refusal of a *doubtful* column: CSV text that looks like numbers or dates.

Such a column can be copied, but as text ``'9'`` exceeds ``'10'``, and ``'05/01/2026'`` equals no
date. :func:`~.dataset.doubtful_columns` finds the columns, and each SQL dialect their uses.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from laminar.errors import ConfigError
from laminar.support.option_names import spell

ISO_DATE: Final = re.compile(r"\s*\d{4}-\d\d?-\d\d?(?!\d)")
ORDERED: Final = "cannot be ordered"
COMPARED: Final = "cannot be compared with a number or a date"
COMPUTED: Final = "cannot be computed with"


def refusal(name: str, doubt: str, use: str) -> str:
    """The message for a ``use`` of the column ``name``, whose ``doubt`` names the remedy."""
    return (
        f"column {name!r} is text that looks like numbers or dates, so it {use}. {doubt}. To order "
        f"and compare it as text, declare it as text in {spell('--csv-types')}"
    )


def check_sortable(names: Iterable[str], doubts: Mapping[str, str]) -> None:
    """Raise :class:`~laminar.errors.ConfigError` if one of these sort keys is doubtful."""
    for name in names:
        if name in doubts:
            raise ConfigError(f"{spell('--sort-by')}: {refusal(name, doubts[name], ORDERED)}")
