"""Computes a fact about a schema once, instead of once for each batch.

A loop over the columns in Python costs more than copying a batch of a wide table. Hashing a schema
is such a loop, so ``functools.cache`` does not help, whereas Arrow compares schemas natively.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import TYPE_CHECKING, Final, TypeVar

if TYPE_CHECKING:
    import pyarrow as pa

T = TypeVar("T")

SCHEMAS_MAX: Final = 8


def once_per_schema(function: Callable[[pa.Schema], T]) -> Callable[[pa.Schema], T]:
    """Remember the results of ``function`` for its latest schemas. Any thread may call it.

    The result must be immutable, and must not depend on what ``Schema.equals`` overlooks: metadata,
    the names of a list's elements, and the parameters of extension types.
    """
    known: tuple[tuple[pa.Schema, T], ...] = ()

    @wraps(function)
    def cached(schema: pa.Schema) -> T:
        nonlocal known
        for other, result in known:
            if schema.equals(other):
                return result
        result = function(schema)
        known = ((schema, result), *known[: SCHEMAS_MAX - 1])
        return result

    return cached
