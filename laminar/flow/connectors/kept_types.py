"""The types of a folder's columns, which the first files decide for all workers and runs.

They are a chain of objects in the store. A worker that meets a new column adds a link, unless
another one was first. So a column's type never changes, and needs no checkpoint to be agreed.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import pyarrow as pa

from laminar.errors import AlreadyExistsError
from laminar.io.conversion.exact import may_fit
from laminar.io.nested import Field, children, is_list, map_children, storage
from laminar.io.schema import pack_schema, unpack_schema
from laminar.io.schema_union import wider
from laminar.storage.store import Store


class KeptTypes:
    """The column types kept for one folder, in objects named ``prefix``…. Methods block."""

    def __init__(self, store: Store | None, prefix: str) -> None:
        self._store, self._prefix = store, prefix
        self._links = 0
        self.schema = pa.schema([])
        self.refresh()

    def refresh(self) -> bool:
        """Learn what other workers have added; returns whether there was anything."""
        if self._store is None:
            return False
        names = self._store.names(self._prefix)
        is_new = len(names) > self._links
        if is_new:
            self.schema = _read(self._store, names[-1])
            self._links = len(names)
        return is_new

    def propose(self, schema: pa.Schema) -> None:
        """Make ``schema`` the next link, or else learn the one that is."""
        if self._store is not None:
            name, packed = f"{self._prefix}{self._links:09}", pack_schema(schema)
            try:
                self._store.create(name, packed.encode())
                schema = unpack_schema(packed)
            except AlreadyExistsError:
                schema = _read(self._store, name)
        self.schema, self._links = schema, self._links + 1


def _read(store: Store, name: str) -> pa.Schema:
    return unpack_schema(store.read(name).to_pybytes().decode())


def extended(kept: pa.Schema, found: pa.Schema, ignored: Collection[str] = ()) -> pa.Schema:
    """``kept`` with the fields of ``found`` that it lacks or has only nulls for, at every depth."""
    unique = (field for field in found if found.names.count(field.name) == 1)
    own = [field for field in unique if field.name not in ignored]
    return pa.schema(_extended(pa.struct(kept), pa.struct(own)))


def _extended(kept: Any, found: Any) -> Any:
    if pa.types.is_null(kept):
        return found
    if not _is_same_family(kept, found):
        return kept
    ours, theirs = children(kept), children(found)

    def child(name: str, field: Field) -> Field:
        if name not in theirs:
            return field
        return field.with_type(_extended(field.type, theirs[name].type))

    merged = map_children(kept, child)
    if not pa.types.is_struct(kept):
        return merged
    added = [field.with_nullable(True) for field in found if field.name not in ours]
    return pa.struct([*merged, *added])


def _is_same_family(kept: Any, found: Any) -> bool:
    return kept.id == found.id or (is_list(kept) and is_list(found))


def holds(kept: Any, found: Any, *, by_value: bool) -> bool:
    """Whether all values of type ``found`` fit ``kept``; with ``by_value``, whether some do."""
    if pa.types.is_dictionary(kept):
        kept = storage(kept)
    if wider(kept, found) == kept:
        return True
    ours, theirs = children(kept), children(found)
    if ours and theirs and _is_same_family(kept, found):
        return all(
            name in ours and holds(ours[name].type, field.type, by_value=by_value)
            for name, field in theirs.items()
        )
    return by_value and may_fit(storage(found), kept)
