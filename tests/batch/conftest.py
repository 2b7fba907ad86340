import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests.sample_data import multiset, orders, write

__all__ = ["multiset", "orders", "write"]


@pytest.fixture(scope="session")
def numbers(tmp_path_factory):
    """Eight files whose ``id`` counts from 0 to 3,999."""
    folder = tmp_path_factory.mktemp("numbers")
    for part in range(8):
        pq.write_table(pa.table({"id": range(part, 4000, 8)}), folder / f"{part}.parquet")
    return {"t": folder}
