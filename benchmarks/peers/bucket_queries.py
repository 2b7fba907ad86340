"""A query over the Parquet files of a bucket, as the table ``t``, repeated on each request."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from benchmarks.child import Link


def with_laminar(link: Link, *, query: str, source: str) -> None:
    """In a context."""
    import laminar

    def run() -> Iterable[object]:
        return context.sql(query).read_all().to_pylist()[0].values()

    with laminar.Context({"t": source}) as context:
        _serve(link, run)


def with_polars(link: Link, *, query: str, source: str) -> None:
    """With the streaming engine."""
    import polars as pl

    def run() -> Iterable[object]:
        rows = pl.scan_parquet(f"{source}/*.parquet", credential_provider=None)
        return rows.sql(query, table_name="t").collect(engine="streaming").row(0)

    _serve(link, run)


def _serve(link: Link, run: Callable[[], Iterable[object]]) -> None:
    while link.receive():
        started = time.monotonic()
        row = list(map(str, run()))
        link.report(seconds=time.monotonic() - started, row=row)
