"""What PostgreSQL's catalog says about a table. ``table`` is a quoted name, which may not exist."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from laminar.flow.staging.databases.table import Connection, Types

_WITH_PARTITIONS: Final = (
    "(SELECT to_regclass($1) UNION SELECT relid FROM pg_partition_tree(to_regclass($1)))"
)


def column_types(connection: Connection, table: str) -> Types:
    """The type of each column, with every domain replaced by its base type."""
    query = """
        WITH RECURSIVE steps (number, name, type, modifier, suffix, depth) AS (
            SELECT attnum, attname, atttypid, atttypmod, '', 0 FROM pg_attribute
            WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped
            UNION ALL
            SELECT number, name, CASE typbasetype WHEN 0 THEN typelem ELSE typbasetype END,
                greatest(modifier, typtypmod), CASE typbasetype WHEN 0 THEN '[]' ELSE suffix END,
                depth + 1
            FROM steps, LATERAL (SELECT * FROM pg_type WHERE oid = type OFFSET 0) AS found
            WHERE typbasetype <> 0 OR (typelem <> 0 AND typlen = -1 AND typstorage <> 'p')
        )
        SELECT name, format_type(type, modifier) || suffix FROM steps ORDER BY number, depth
    """
    return dict(connection.execute(query, [table]).fetchall())


def identities(connection: Connection, table: str) -> list[str]:
    """The columns that are ``GENERATED ALWAYS AS IDENTITY``."""
    query = (
        "SELECT attname FROM pg_attribute WHERE attrelid = to_regclass($1) AND attidentity = 'a'"
    )
    return _values(connection, query, table)


def partition_columns(connection: Connection, table: str) -> list[str | None]:
    """The columns by which the table and its partitions are divided; None for an expression."""
    query = (
        "SELECT attname FROM pg_partitioned_table CROSS JOIN unnest(partattrs::int2[]) AS number "
        "LEFT JOIN pg_attribute ON attrelid = partrelid AND attnum = number "
        f"WHERE partrelid IN {_WITH_PARTITIONS}"
    )
    return _values(connection, query, table)


def unlogged_parts(connection: Connection, table: str) -> list[str]:
    """The quoted names of the table or its partitions, if a crash empties them."""
    query = (
        "SELECT oid::regclass::text FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r' "
        f"AND oid IN {_WITH_PARTITIONS}"
    )
    return _values(connection, query, table)


def deferrable_constraints(connection: Connection, table: str, key: Sequence[str]) -> list[str]:
    """The deferrable unique constraints on just the columns ``key``."""
    query = (
        "SELECT conname, array(SELECT attname::text FROM pg_attribute WHERE attrelid = conrelid "
        "AND attnum = ANY (conkey)) FROM pg_constraint "
        "WHERE conrelid = to_regclass($1) AND contype IN ('p', 'u') AND condeferrable"
    )
    found = connection.execute(query, [table]).fetchall()
    return [name for name, columns in found if set(columns) == set(key)]


def has_policies(connection: Connection, table: str) -> bool:
    """Whether row-level security applies to this user."""
    return any(_values(connection, "SELECT row_security_active(to_regclass($1)::oid)", table))


def takes_copy(connection: Connection, table: str) -> bool:
    """``COPY`` refuses row-level security, and ignores rules, such as those of a view."""
    query = (
        "SELECT NOT (relhasrules OR row_security_active(oid)) FROM pg_class "
        "WHERE oid = to_regclass($1)"
    )
    return all(_values(connection, query, table))


def has_decimal_point(connection: Connection) -> bool:
    """Whether ``money`` reads 1.0 as one. Some locales ignore the point."""
    return bool(connection.execute("SELECT '1.0'::money = '1'::money").fetchone()[0])


def _values(connection: Connection, query: str, table: str) -> list[Any]:
    return [value for (value,) in connection.execute(query, [table]).fetchall()]
