"""Dask's private name for an unnamed index, which ``batch.request.distributed_input`` matches."""

import pandas as pd
import pyarrow as pa

from laminar.batch.request.distributed_input import staged_blocks
from tests.hosting.running_clusters import missing


@missing("dask")
def test_an_unnamed_index_that_dask_has_stored_adds_no_column(tmp_path):
    import dask.dataframe as dd

    rows = pd.DataFrame({"k": [7, 8, 9]}, index=[1, 2, 5])
    dd.from_pandas(rows, npartitions=1).to_parquet(tmp_path / "in")
    (path,) = (tmp_path / "in").iterdir()
    assert pd.read_parquet(path).index.name is not None  # Dask has named the index

    options = {"out": tmp_path / "out", "staging": None, "on": None, "scheduler": None}
    for frame in (dd.read_parquet(path), dd.from_map(pd.read_parquet, [path])):
        with staged_blocks(frame, "rows", **options) as (file,), pa.ipc.open_stream(file) as reader:
            assert reader.read_all().to_pydict() == {"k": [7, 8, 9]}
