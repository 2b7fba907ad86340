import pyarrow as pa
import pyarrow.parquet as pq
import pytest


@pytest.fixture
def source(tmp_path):
    (tmp_path / "in").mkdir()
    return tmp_path / "in"


@pytest.fixture
def out(tmp_path):
    return tmp_path / "out"


@pytest.fixture
def add(source):
    """Write one more input file with these columns and ``id``."""

    def add(columns, metadata=None, **options):
        rows = pa.table(columns).replace_schema_metadata(metadata)
        rows = rows.append_column("id", pa.array(range(len(rows))))
        pq.write_table(rows, source / f"{len(list(source.iterdir()))}.parquet", **options)

    return add
