"""One partitioned join, on DuckDB, polars and DataFusion.

Equal keys meet in one partition, so each engine joins a small part of the data at a time. Paths to
files larger than memory work in place of the two tables.

    pip install datafusion
    python examples/map_partitions.py
"""

import datafusion
import duckdb
import polars as pl
import pyarrow as pa

import laminar

QUERY = "select id, count(*) as lines from orders join items on id = order_id group by id"


def with_duckdb(orders: pa.RecordBatchReader, items: pa.RecordBatchReader) -> object:
    """Return a relation, whose rows Laminar streams."""
    return duckdb.connect().register("orders", orders).register("items", items).sql(QUERY)


def with_polars(orders: pa.RecordBatchReader, items: pa.RecordBatchReader) -> object:
    """Return a data frame."""
    joined = pl.DataFrame(orders).join(pl.DataFrame(items), left_on="id", right_on="order_id")
    return joined.group_by("id").len("lines")


def with_datafusion(orders: pa.RecordBatchReader, items: pa.RecordBatchReader) -> object:
    """Return a lazy data frame."""
    context = datafusion.SessionContext()
    context.from_arrow(orders, "orders")
    context.from_arrow(items, "items")
    return context.sql(QUERY)


if __name__ == "__main__":
    inputs = {
        "orders": pa.table({"id": list(range(1000))}),
        "items": pa.table({"order_id": [line // 3 for line in range(4500)]}),
    }
    for join in (with_duckdb, with_polars, with_datafusion):
        stream = laminar.map_partitions(join, inputs, by={"orders": "id", "items": "order_id"})
        result = pl.DataFrame(stream)
        print(f"{join.__name__}: {len(result)} orders, {result['lines'].sum()} lines")
