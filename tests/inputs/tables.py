"""Delta and Iceberg tables behind one interface, written by their own libraries."""

from pathlib import Path
from unittest.mock import patch

import pyarrow as pa
from deltalake import DeltaTable, write_deltalake
from pyiceberg.io.pyarrow import _dataframe_to_data_files
from pyiceberg.table.snapshots import Operation, Summary
from pyiceberg.table.update import snapshot

KINDS = ("delta", "iceberg")


def create(kind, request, schema, by=()):
    if kind == "delta":
        return Delta(request.getfixturevalue("tmp_path") / "t", schema, by)
    return Iceberg(request.getfixturevalue("catalog"), schema, by)


class Delta:
    def __init__(self, folder, schema, by):
        self.name, self.schema = str(folder), schema
        DeltaTable.create(folder, schema, partition_by=list(by) or None)

    def append(self, rows):
        write_deltalake(self.name, pa.Table.from_pylist(rows, self.schema), mode="append")

    def delete(self, condition):
        DeltaTable(self.name).delete(condition)

    def compact(self):
        DeltaTable(self.name).optimize.compact()

    def expire(self):
        DeltaTable(self.name).create_checkpoint()
        for commit in sorted(Path(self.name).glob("_delta_log/*.json"))[:-1]:
            commit.unlink()


class Iceberg:
    name = "iceberg:lake.shop.t"

    def __init__(self, catalog, schema, by):
        self.table, self.schema = catalog.create_table("shop.t", schema), schema
        for column in by:
            self.table.update_spec().add_identity(column).commit()

    def append(self, rows):
        self.table.append(pa.Table.from_pylist(rows, self.schema))

    def delete(self, condition):
        if len(self.table.scan(condition).to_arrow()):  # PyIceberg warns otherwise
            self.table.delete(condition)

    def compact(self):
        """PyIceberg cannot, so this commits a rewrite under the operation that Spark uses."""
        table, summarise = self.table, snapshot.update_snapshot_summaries
        rows, tasks = table.scan().to_arrow(), list(table.scan().plan_files())

        def as_replace(**arguments):
            return Summary(Operation.REPLACE, **summarise(**arguments).additional_properties)

        with (
            patch.object(snapshot, "update_snapshot_summaries", as_replace),
            table.transaction() as change,
            change.update_snapshot().overwrite() as rewrite,
        ):
            for task in tasks:
                rewrite.delete_data_file(task.file)
            for file in _dataframe_to_data_files(table.metadata, rows, table.io) if tasks else ():
                rewrite.append_data_file(file)

    def expire(self):
        old = [
            it.snapshot_id for it in self.table.snapshots() if it != self.table.current_snapshot()
        ]
        self.table.maintenance.expire_snapshots().by_ids(old).commit()
