"""Invariant: any division of the input into runs, with kills, gives the output of one run."""

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar import flow
from tests.flow.scheduled.divided_jobs import NUMBERS, FolderInput, check_divided_jobs
from tests.iceberg_catalog import catalog
from tests.seeds import seeds

__all__ = ["catalog"]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


class DeltaInput:
    def __init__(self, folder):
        self._table, self.source = DeltaTable.create(folder, NUMBERS), flow.folder(folder)

    def add(self, split, numbers):
        write_deltalake(self._table, pa.table([numbers], schema=NUMBERS), mode="append")


class IcebergInput:
    def __init__(self, catalog, name):
        self._table = catalog.create_table(f"shop.{name}", NUMBERS)
        self.source = flow.folder(f"iceberg:lake.shop.{name}")

    def add(self, split, numbers):
        self._table.append(pa.table([numbers], schema=NUMBERS))


@pytest.mark.sampled
@seeds(2, 40)
def test_folders(seed, tmp_path):
    check_divided_jobs(seed, tmp_path, lambda name, _: FolderInput(tmp_path / name))


@seeds(1, 10)
def test_delta_tables(seed, tmp_path):
    check_divided_jobs(100 + seed, tmp_path, lambda name, _: DeltaInput(tmp_path / name))


@seeds(1, 10)
def test_iceberg_tables(seed, tmp_path, catalog):
    check_divided_jobs(200 + seed, tmp_path, lambda name, _: IcebergInput(catalog, name))
