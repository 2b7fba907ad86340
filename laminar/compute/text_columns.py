"""Chooses which dirty columns of a map's inputs are text. Pure.

For *dirty* columns, see :mod:`laminar.io.read.dirty_columns`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import chain, permutations

import pyarrow as pa

from laminar.compute.key_types import aligned
from laminar.errors import UnsupportedKeyError
from laminar.io.nested import decoded_type, is_text
from laminar.io.read.dirty_columns import TextUses, nearest_valid


def column_id(input_name: str, position: int) -> str:
    """A name that no column of another input has."""
    return f"{position} of {input_name}"


class TextColumns:
    """The choices for inputs with these ``schemas``, ``dirty`` columns in lower case, and ``keys``.

    A choice is the set of the dirty columns that are text, by :func:`column_id`.
    """

    def __init__(
        self,
        schemas: Mapping[str, pa.Schema],
        dirty: Mapping[str, Collection[str]],
        keys: Mapping[str, Sequence[str]],
    ) -> None:
        self._schemas, self._keys = schemas, keys
        self._kinds: dict[str, pa.DataType] = {}
        self._dirty: dict[str, tuple[str, str]] = {}
        """The input and the name of each dirty column."""
        for name, schema in schemas.items():
            for position, field in enumerate(schema):
                self._kinds[column_id(name, position)] = decoded_type(field.type)
                if field.name.lower() in dirty[name] and not is_text(field.type):
                    self._dirty[column_id(name, position)] = (name, field.name.lower())

    def for_query(self, uses: TextUses) -> frozenset[str]:
        """The columns in ``uses``, and the keys that must match them or other text."""
        used = uses.texts(self._kinds, self._dirty)
        return (uses | TextUses(required=self._with_keys(used))).texts(self._kinds, self._dirty)

    def for_function(self) -> frozenset[str]:
        """The columns that a function may join with text: by their name, or as keys."""
        by_name: dict[str, list[str]] = {}
        for name, schema in self._schemas.items():
            for position, field in enumerate(schema):
                column = column_id(name, position)
                if column in self._dirty or is_text(self._kinds[column]):
                    by_name.setdefault(field.name.lower(), []).append(column)
        namesakes = chain.from_iterable(permutations(columns, 2) for columns in by_name.values())
        return self.for_query(TextUses(pairs=frozenset(namesakes)))

    def choose(
        self, preferred: frozenset[str], sql: str, is_valid: Callable[[frozenset[str]], bool]
    ) -> frozenset[str]:
        """The valid choice nearest to ``preferred``; that one itself if none is valid."""

        def is_usable(choice: frozenset[str]) -> bool:
            with_keys = self._with_keys(choice)
            return self._keys_agree(with_keys) and is_valid(with_keys)

        if is_usable(preferred):
            return self._with_keys(preferred)
        lowered = sql.lower()
        named = frozenset(column for column, (_, name) in self._dirty.items() if name in lowered)
        named |= {key for key, _ in self._key_pairs() if key in self._dirty}
        nearest = nearest_valid(preferred, named - preferred, is_usable)
        return self._with_keys(preferred if nearest is None else nearest)

    def names(self, choice: frozenset[str]) -> dict[str, frozenset[str]]:
        """By input, the names of the columns in ``choice``."""
        by_input: dict[str, set[str]] = {input_name: set() for input_name in self._schemas}
        for column in choice:
            input_name, name = self._dirty[column]
            by_input[input_name].add(name)
        return {input_name: frozenset(names) for input_name, names in by_input.items()}

    def other_names(self, choice: frozenset[str]) -> dict[str, frozenset[str]]:
        """By input, the names of the dirty columns that are not in ``choice``."""
        return self.names(frozenset(self._dirty) - choice)

    def schemas(self, choice: frozenset[str]) -> dict[str, pa.Schema]:
        """The schemas that the inputs have with ``choice``."""
        schemas = {}
        for name, schema in self._schemas.items():
            fields = list(schema)
            for position, field in enumerate(schema):
                if column_id(name, position) in choice:
                    fields[position] = field.with_type(pa.string())
            schemas[name] = pa.schema(fields)
        return schemas

    def ids(self, input_name: str) -> dict[str, str]:
        """The :func:`column_id` of each column of an input, by its name in lower case."""
        names = enumerate(self._schemas[input_name].names)
        return {name.lower(): column_id(input_name, position) for position, name in names}

    def _with_keys(self, choice: frozenset[str]) -> frozenset[str]:
        """``choice``, and the dirty keys whose counterpart in another input is then text."""
        texts = choice.union(column for column, kind in self._kinds.items() if is_text(kind))
        beside_text = {key for key, counterpart in self._key_pairs() if counterpart in texts}
        return choice | beside_text.intersection(self._dirty)

    def _keys_agree(self, choice: frozenset[str]) -> bool:
        try:
            aligned(self.schemas(choice), self._keys)
        except UnsupportedKeyError:
            return False
        return True

    def _key_pairs(self) -> frozenset[tuple[str, str]]:
        """The keys of different inputs that must have a common type."""
        pairs: set[tuple[str, str]] = set()
        for key_names in zip(*self._keys.values(), strict=True):
            columns = [
                column_id(name, self._schemas[name].get_field_index(key_name))
                for name, key_name in zip(self._keys, key_names, strict=True)
            ]
            typed = [column for column in columns if not pa.types.is_null(self._kinds[column])]
            pairs.update(permutations(typed, 2))
        return frozenset(pairs)
