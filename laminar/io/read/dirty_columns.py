"""Keeps a skipped file from turning a CSV column of the files that are read into text.

A job often skips a file because it is dirty. As text, the greatest of 9 and 10 would be ``'9'``.
A column that the job itself uses as text stays text, because as numbers ``1.10`` equals ``1.1``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations, islice
from typing import Final, NamedTuple, TypeVar

import pyarrow as pa

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_text
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.text.csv_types import (
    ANY_NUMBER,
    DATE_ORDERS,
    Types,
    best,
    candidates,
    counterparts,
    settle,
)
from laminar.support.option_names import spell

ATTEMPTS_MAX: Final = 32
"""The most sets of text columns that are tried in the order of their size."""

_STANDS_FOR: Final[dict[pa.DataType, pa.DataType]] = {
    ANY_NUMBER: pa.float64(),
    **dict.fromkeys(DATE_ORDERS.values(), pa.date32()),
}
"""The types of the placeholders that inference uses."""

_Column = TypeVar("_Column", bound=str | tuple[str, str])


@dataclass(frozen=True, slots=True)
class TextUses:
    """The columns that a job uses as text, by their names in lower case.

    Each SQL dialect has a module ``text_uses`` that finds them, and :meth:`texts` decides.
    """

    operands: frozenset[str] = frozenset()
    """The operands of string operators and functions."""
    compared: frozenset[str] = frozenset()
    """The columns that are tested for equality with a string, which may also spell a date."""
    pairs: frozenset[tuple[str, str]] = frozenset()
    """Two columns, of which the first is used as text if the second is text."""
    required: frozenset[str] = frozenset()
    """The columns that must be text, such as those that are compared with a word."""
    beside_numbers: frozenset[str] = frozenset()
    """The columns that are compared with a number. An engine would round text to its type."""
    numerals: frozenset[str] = frozenset()
    """The columns that are ordered by a string such as ``'2026'``, which suits only a number."""

    @classmethod
    def beside_string(
        cls, names: frozenset[str], string: str, *, spells_time: bool, is_ordered: bool
    ) -> TextUses:
        """The use of columns that meet a constant ``string``: in an ordering, or else as equals.

        ``amount > '5'`` compares numbers, but ``code = '1.10'`` compares text.
        """
        if spells_time:
            return cls(compared=names)
        if not _spells_number(string):
            return cls(required=names)
        return cls(numerals=names) if is_ordered else cls(operands=names)

    @property
    def names(self) -> frozenset[str]:
        """All of these columns."""
        paired = (first for first, _ in self.pairs)
        return self.operands.union(self.compared, self.required, self.numerals, paired)

    def __or__(self, other: TextUses) -> TextUses:
        return TextUses(
            self.operands | other.operands,
            self.compared | other.compared,
            self.pairs | other.pairs,
            self.required | other.required,
            self.beside_numbers | other.beside_numbers,
            self.numerals | other.numerals,
        )

    def __and__(self, names: frozenset[str]) -> TextUses:
        pairs = frozenset((first, second) for first, second in self.pairs if first in names)
        return TextUses(
            self.operands & names,
            self.compared & names,
            pairs,
            self.required & names,
            self.beside_numbers,
            self.numerals & names,
        )

    def renamed(self, names: Mapping[str, str]) -> TextUses:
        """A copy in which each column has the name that ``names`` maps it to."""

        def rename(columns: frozenset[str]) -> frozenset[str]:
            return frozenset(names.get(column, column) for column in columns)

        pairs = frozenset(
            (names.get(left, left), names.get(right, right)) for left, right in self.pairs
        )
        return TextUses(
            rename(self.operands),
            rename(self.compared),
            pairs,
            rename(self.required),
            rename(self.beside_numbers),
            rename(self.numerals),
        )

    def beside(self, texts: Collection[str]) -> TextUses:
        """A copy in which a column that is paired with one of ``texts`` is used as text."""
        return self | TextUses(frozenset(first for first, second in self.pairs if second in texts))

    def texts(self, kinds: Mapping[str, pa.DataType], dirty: Collection[str]) -> frozenset[str]:
        """The ``dirty`` columns that are meant to be text; ``kinds`` has the type of any column."""
        numbers = {name for name, kind in kinds.items() if is_number(kind)}.difference(dirty)
        optional = set(dirty) - self.beside_numbers
        optional -= {first for first, second in self.pairs if second in numbers}
        texts = {name for name, kind in kinds.items() if is_text(kind)}
        texts.update(self.required.intersection(dirty), self.operands & optional)
        texts |= {
            name for name in self.compared & optional if not pa.types.is_temporal(kinds[name])
        }
        texts |= {name for name in self.numerals & optional if not is_number(kinds[name])}
        pairs = [(first, second) for first, second in self.pairs if first in optional]
        while added := {first for first, second in pairs if second in texts} - texts:
            texts |= added
        return frozenset(texts.intersection(dirty))


def _spells_number(text: str) -> bool:
    """Whether an engine can convert ``text`` to a number."""
    try:
        float(text)
    except ValueError:
        return False
    return True


def nearest_valid(
    used: frozenset[_Column],
    others: frozenset[_Column],
    is_valid: Callable[[frozenset[_Column]], bool],
) -> frozenset[_Column] | None:
    """The text columns for a job that is invalid with those that are ``used`` as text, if any.

    The job may need some of the ``others`` as text too. Or it may need some of the ``used`` ones as
    numbers, as in ``n = '1' or n > 5``.
    """
    numbers = _largest_valid_part(others, lambda numbers: is_valid(used | (others - numbers)))
    if numbers is not None:
        return used | (others - numbers)
    return _largest_valid_part(used, is_valid)


def _largest_valid_part(
    columns: frozenset[_Column], is_valid: Callable[[frozenset[_Column]], bool]
) -> frozenset[_Column] | None:
    """A valid proper subset of ``columns`` to which no other of them can be added."""
    ordered, sizes = sorted(columns), range(len(columns) - 1, -1, -1)
    subsets = (frozenset(some) for size in sizes for some in combinations(ordered, size))
    for subset in islice(subsets, ATTEMPTS_MAX):
        if is_valid(subset):
            return subset
    if next(subsets, None) is None:
        return None
    # There are too many subsets to try each, so a small valid one is extended.
    small = [frozenset[_Column](), *(frozenset([column]) for column in ordered)]
    found = next(filter(is_valid, small), None)
    if found is None:
        return None
    for column in ordered:
        if column not in found and is_valid(found | {column}):
            found |= {column}
    return found


class Cleaned(NamedTuple):
    """The result of :func:`without_dirty_columns`."""

    facts: Sequence[FileFacts]
    notes: tuple[str, ...] = ()
    columns: frozenset[str] = frozenset()
    """The columns whose skipped values are ignored, in lower case."""
    texts: Mapping[str, pa.DataType] = {}
    """The columns that skipped files make text, as the job uses them so, and their own types."""


def without_dirty_columns(
    facts: Sequence[FileFacts],
    read: Collection[str],
    texts: Collection[str],
    find_uses: Callable[[], TextUses],
) -> Cleaned:
    """Ignore the values of skipped files in each column that they would turn into text.

    ``read`` names the other files. If they have no value in a column, the skipped files without
    text in it decide.

    ``texts`` are the columns that are text in the earlier work that the job continues; they stay
    text, as do the columns that the job uses as text. Finding those takes DuckDB, so ``find_uses``
    is called only if a column is dirty.
    """
    if all(fact.source.format != "csv" for fact in facts):
        return Cleaned(facts)
    fitting = candidates(_columns_of(fact for fact in facts if fact.source.name in read))
    own = {key: best(types) for key, types in fitting.items() if types is not None}
    decided = set(own)
    if not read or len(decided) < len(fitting):
        without_texts = _csv_kinds(_emptied(fact, _text_keys(fact)) for fact in facts)
        keys = fitting.keys() if read else without_texts.keys()
        own = {key: own.get(key, without_texts[key]) for key in keys}
    together = _csv_kinds(facts)
    kept = {*texts, *map(str.lower, texts)}
    dirty = {key for key, kind in own.items() if not is_text(kind) and is_text(together[key])}
    dirty -= kept
    if not dirty:
        return Cleaned(facts)
    names = _names_by_key(facts)
    kinds = {key.lower(): together[key] for key in own}
    kinds.update((key.lower(), own[key]) for key in dirty)  # these win if names differ in case
    kinds = {name: _STANDS_FOR.get(kind, kind) for name, kind in kinds.items()}
    used = find_uses().texts(kinds, set(map(str.lower, dirty)))
    own_types = {name: kinds[name] for name in used}
    notes = []
    for key in sorted(dirty):
        if key.lower() in used:
            dirty.remove(key)
            cause = "a skipped file has text in it and the job uses it as text"
            notes.append(_text_note(names[key], cause))
        else:
            notes.append(
                f"column {names[key]!r} has the type of the files that are read; with the skipped "
                f"files it would be text: {spell('--csv-types')} fixes its type"
            )
    cleaned = []
    for fact in facts:
        if fact.source.name in read:
            cleaned.append(fact)
        else:
            cleaned.append(_emptied(fact, dirty & (decided | _text_keys(fact))))
    return Cleaned(cleaned, tuple(notes), frozenset(map(str.lower, dirty)), own_types)


def _mixed_columns(facts: Sequence[FileFacts]) -> list[str]:
    """The columns that are text in these files together, but not in each file alone."""
    if all(fact.source.format != "csv" for fact in facts):
        return []
    together = _csv_kinds(facts)
    mixed = set()
    for fact in facts:
        for key, kind in _csv_kinds([fact]).items():
            if is_text(together[key]) and not is_text(kind):
                mixed.add(key)
    names = _names_by_key(facts)
    return [names[key] for key in sorted(mixed)]


def fallback_notes(facts: Sequence[FileFacts]) -> list[str]:
    """Notes for a job that could be planned only with the types of all files."""
    cause = "some files have text in it and the job needs the types of all files"
    return [_text_note(name, cause) for name in _mixed_columns(facts)]


def _text_note(name: str, cause: str) -> str:
    return (
        f"column {name!r} is text, so '9' sorts after '10', because {cause}: cast it, or set its "
        f"type with {spell('--csv-types')}"
    )


def _names_by_key(facts: Iterable[FileFacts]) -> dict[str, str]:
    names: dict[str, str] = {}
    for fact in facts:
        names.update(zip(_keys(fact), fact.schema.names, strict=True))
    return names


def _keys(fact: FileFacts) -> list[str]:
    """The names of a file's columns, in lower case unless two of them would then be equal."""
    counts = Counter(map(str.lower, fact.schema.names))
    return [name if counts[name.lower()] > 1 else name.lower() for name in fact.schema.names]


def _csv_kinds(facts: Iterable[FileFacts]) -> dict[str, pa.DataType]:
    """The type that each column would have in a CSV file beside these files."""
    return settle(_columns_of(facts))


def _columns_of(facts: Iterable[FileFacts]) -> list[tuple[str, Types | None]]:
    """Each column of each file, with the types that fit its values; None if it has no value."""
    columns: list[tuple[str, Types | None]] = []
    for fact in facts:
        types = fact.fitting or map(counterparts, fact.schema.types)
        columns += zip(_keys(fact), types, strict=True)
    return columns


def _text_keys(fact: FileFacts) -> set[str]:
    return {key for key, kind in _csv_kinds([fact]).items() if is_text(kind)}


def _emptied(fact: FileFacts, keys: Collection[str]) -> FileFacts:
    """The file as if these columns had only nulls."""
    places = [place for place, key in enumerate(_keys(fact)) if key in keys]
    if fact.fitting:
        fitting = list(fact.fitting)
        for place in places:
            fitting[place] = None
        return replace(fact, fitting=tuple(fitting))
    fields = list(fact.schema)
    for place in places:
        fields[place] = pa.field(fields[place].name, pa.null())
    return replace(fact, schema=pa.schema(fields).with_metadata(fact.schema.metadata))
