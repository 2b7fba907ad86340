"""The files, bucket and catalog of one history."""

import io
import os
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow as pa
import pyarrow.parquet as pq

from tests.histories import readers
from tests.histories.programs import Places
from tests.histories.steps import DAYS, Row
from tests.histories.storage import Bucket, Folder
from tests.interop.test_minio import PASSWORD, USER

INPUT, STORE, LAKE, OUTPUT = "in", "state", "lake", "lake/load=1"
ICEBERG_TABLE = "shop.events"
SIBLING_ROW = Row(0, 0, 0)

CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": USER,
    "AWS_SECRET_ACCESS_KEY": PASSWORD,
    "AWS_REGION": "us-east-1",
    "AWS_DEFAULT_REGION": "us-east-1",
}


def day_of(row):
    return DAYS[row.id % len(DAYS)]


def _table_of(rows):
    return pa.Table.from_pylist([{**row._asdict(), "day": day_of(row)} for row in rows])


class World(ExitStack):
    def __init__(self, target, launcher, minio, postgres=None):
        super().__init__()
        self.target, self.launcher, self.minio = target, launcher, minio
        temporary = TemporaryDirectory(prefix="history-", ignore_cleanup_errors=True)
        folder = Path(self.enter_context(temporary)).resolve()
        self.root, self.scratch = folder / "data", folder / "scratch"
        self.root.mkdir()
        self.scratch.mkdir()
        self.storage = Bucket(minio.s3, self.root) if target.in_bucket else Folder(self.root)
        self._catalog_uri = f"sqlite:///{self.scratch}/catalog.db"
        if target.format == "iceberg":
            self._catalog = self.enter_context(self._open_catalog())
            self._catalog.create_namespace("shop")
            self._create_iceberg_table()
        self._database = str(self.root / OUTPUT / "events.db")
        if target.format == "postgres":
            self._database = postgres.new_database()
        if target.has_sibling:
            self.write_rows(f"{LAKE}/load=0/other.parquet", [SIBLING_ROW])

    def places(self, source=INPUT, output=OUTPUT, store=STORE):
        return Places(*map(self.storage.uri, (source, output, store)), database=self._database)

    @property
    def has_output_files(self):
        """Whether the files of the output are all of its state."""
        return self.target.format not in ("iceberg", "postgres")

    def environment(self):
        """The variables of a run. It inherits no cloud settings."""
        inherited = {name: os.environ[name] for name in os.environ if name.startswith("PYTHON")}
        return {
            **inherited,
            **CREDENTIALS,
            "HOME": str(self.scratch),
            "TMPDIR": str(self.scratch),
            "PYICEBERG_CATALOG__LAKE__URI": self._catalog_uri,
        }

    def write_rows(self, name, rows):
        content = io.BytesIO()
        pq.write_table(_table_of(rows), content)
        self.storage.write(name, content.getvalue())

    def remove_output(self):
        self.storage.remove(OUTPUT)
        if self.target.format == "iceberg":
            self._catalog.drop_table(ICEBERG_TABLE)
            self._create_iceberg_table()
        elif self.target.format == "postgres":
            with readers.connect(self._database) as connection:
                connection.execute("DROP TABLE IF EXISTS events")

    def read(self):
        """What each reader sees."""
        if self.target.format in ("sqlite", "postgres", "function"):
            return readers.read_database(self._database)
        if self.target.format == "iceberg":
            return readers.read_iceberg(self._catalog, ICEBERG_TABLE)
        if self.target.format == "delta":
            return readers.read_delta(self.storage.uri(OUTPUT), self._delta_options())
        # Operations that the gate admitted before a pause may still be taking effect.
        while True:
            listing = self.storage.listing(LAKE)
            readings = self._read_globs()
            if listing == self.storage.listing(LAKE):
                return readings

    def _read_globs(self):
        readings = readers.read_globs(self.storage.local_view(OUTPUT))
        if self.target.has_sibling:
            of_parent = readers.read_globs(self.storage.local_view(LAKE))
            readings += [reading._replace(is_of_parent=True) for reading in of_parent]
        return readings

    def _delta_options(self):
        if not self.target.in_bucket:
            return None
        return CREDENTIALS | {"AWS_ENDPOINT_URL": self.minio.url, "AWS_ALLOW_HTTP": "true"}

    def _open_catalog(self):
        from pyiceberg.catalog.sql import SqlCatalog  # takes a second in each process that collects

        settings = {}
        if self.target.in_bucket:
            settings = {"s3.endpoint": self.minio.url, "s3.region": "us-east-1"}
            settings |= {"s3.access-key-id": USER, "s3.secret-access-key": PASSWORD}
        return SqlCatalog("lake", uri=self._catalog_uri, **settings)

    def _create_iceberg_table(self):
        location = self.storage.uri(OUTPUT)
        if not self.target.in_bucket:
            location = f"file://{location}"
        table = self._catalog.create_table(ICEBERG_TABLE, _table_of([SIBLING_ROW]).schema, location)
        if self.target.is_partitioned:
            table.update_spec().add_identity("day").commit()
