"""Queries that are correct per partition, their inputs, and single-process DuckDB as the oracle."""

import duckdb

KEYS = {"orders": "id", "items": "order_id"}
QUERIES = {
    "join": "select id, status, note from orders full join items on id = order_id",
    "group": "select order_id, count(*), sum(price), max(note) from items group by order_id",
    "distinct": "select distinct order_id, price from items",
    "window": "select note, sum(price) over (partition by order_id order by note) from items",
}
ALL = " union all ".join(
    f"select '{name}' as query, hash(q) as digest from ({sql}) q" for name, sql in QUERIES.items()
)


def write_inputs(folder, rows, note_bytes=32):
    """Keys of different widths, with nulls, duplicates and unmatched rows on both sides."""
    tables = {
        "orders": f"""select nullif(n + 9, 20)::int as id, 'status ' || n % 3 as status
            from range({rows // 4}) t(n)""",
        "items": f"""select nullif(hash(n) % {rows // 4}, 30)::bigint as order_id, n % 3 as price,
            repeat(md5(n::text), {note_bytes // 32}) as note from range({rows}) t(n)""",
    }
    for name, sql in tables.items():
        duckdb.sql(sql).write_parquet(str(folder / f"{name}.parquet"), row_group_size=4096)
    return {name: str(folder / f"{name}.parquet") for name in tables}


def expected(inputs, sql=ALL):
    engine = duckdb.connect()
    for name, path in inputs.items():
        engine.read_parquet(path).create_view(name)
    return engine.sql(sql).order("all").to_arrow_table()


def found(out):
    return duckdb.read_parquet(f"{out}/*.parquet").order("all").to_arrow_table()
