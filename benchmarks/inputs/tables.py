"""TPC-H on Delta and Iceberg tables in S3, against the same files without a log: seconds."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow.dataset as ds

from benchmarks import data
from benchmarks.batch.sql import OURS, TABLES, tpch_trial
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.minio import minio
from benchmarks.parquet import scaled
from benchmarks.settings import Settings
from laminar.storage.cloud.clients import delta_options, iceberg_properties
from tests.storage.relay import Relay

DELAY_S = 0.02
PLAIN = "its files as plain Parquet"

METHOD = f"""\
`deltalake` and PyIceberg write the tables with their default settings; Iceberg's catalog is a local
SQLite file. The baseline reads copies of the same data files from plain folders. A relay delays
each request to MinIO by {DELAY_S * 1000:g} ms; both share the cores of the two workers. The value
is the sum over the 22 queries in one `Context`, and each result is compared with DuckDB's."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each format."""
    scale = scaled(settings, 1)
    for kind in ("Delta", "Iceberg"):
        start = partial(_start, kind, scale, settings)
        yield Contest(
            title=f"TPC-H SF {scale:g} on S3: {kind} tables",
            unit="seconds",
            higher_is_better=False,
            groups=[
                [
                    Contestant(kind, partial(start, is_plain=False), ours=True),
                    Contestant(PLAIN, partial(start, is_plain=True)),
                ]
            ],
            targets={(kind, PLAIN): 0.85},
            warm_ups=0,
        )


@contextmanager
def _start(kind: str, scale: float, settings: Settings, *, is_plain: bool) -> Iterator[Trial]:
    def trial() -> Sample:
        relay.requests.clear()
        os.environ["AWS_ENDPOINT_URL"] = relay.url
        sample = tpch_trial(OURS, scale, settings, inputs=inputs)
        return Sample(sample.value, {"requests": len(relay.requests)})

    root = settings.scratch / "s3" / ("plain" if is_plain else "tables")
    with minio(root) as (address, lake), Relay(address, DELAY_S) as relay:
        os.environ["AWS_ENDPOINT_URL"] = f"http://{address}"
        write, inputs = _delta if kind == "Delta" else _iceberg, {}
        for name in TABLES:
            rows = ds.dataset(data.tpch(settings.cache, name, scale)).to_table()
            inputs[name], files = write(name, rows.cast(data.without_views(rows.schema)), root)
            for number, file in enumerate(files if is_plain else ()):
                lake.copy_file(file.removeprefix("s3://"), f"lake/plain/{name}/{number}.parquet")
                inputs[name] = f"s3://lake/plain/{name}"
        if not is_plain:
            os.environ["PYICEBERG_CATALOG__LAKE__URI"] = f"sqlite:///{root}/catalog.db"
        yield trial


def _delta(name: str, rows: Any, _: Path) -> tuple[str, list[str]]:
    from deltalake import DeltaTable, write_deltalake

    options = delta_options(uri := f"s3://lake/delta/{name}")
    write_deltalake(uri, rows, storage_options=options["storage_options"])
    return uri, DeltaTable(**options).file_uris()


def _iceberg(name: str, rows: Any, root: Path) -> tuple[str, list[str]]:
    from pyiceberg.catalog.sql import SqlCatalog

    places = {"uri": f"sqlite:///{root}/catalog.db", "warehouse": "s3://lake/iceberg"}
    with SqlCatalog("lake", **places, **iceberg_properties("s3://lake")) as catalog:
        catalog.create_namespace_if_not_exists("tpch")
        table = catalog.create_table(f"tpch.{name}", rows.schema)
        table.append(rows)
        return f"iceberg:lake.tpch.{name}", [it.file.file_path for it in table.scan().plan_files()]
