"""Invariant: text is written as the function returned it, whether or not it was passed through."""

import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.io.conversion.decoded_text import DecodedText

RETURNED = []

CHANGES = [
    lambda batch: batch,
    lambda batch: batch[1:],
    lambda batch: batch[:-1],
    lambda batch: batch.select([0, 2, 1]).rename_columns(batch.schema.names),
    lambda batch: batch.set_column(1, "mode", pa.nulls(len(batch), batch["mode"].type)),
]


def change(rows):
    for batch in rows:
        for function in CHANGES:
            RETURNED.append(function(batch))
            yield RETURNED[-1]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [pa.string(), pa.string_view()])
def test_only_unchanged_text_is_written_from_its_dictionary(
    kind, on_threads, monkeypatch, tmp_path
):
    rng, count = random.Random(0), 20_000
    modes = pa.array(rng.choices(["air", "by rail and by ship", None], k=count), kind)
    states = pa.array(rng.choices(["open", "closed for a long time"], k=count), kind)
    pq.write_table(
        pa.table({"id": range(count), "mode": modes, "state": states}),
        tmp_path / "in.parquet",
        5000,
    )
    reused = set()

    def recording(text, result, original=DecodedText.encoded_columns):
        reused.update(columns := original(text, result))
        return columns

    monkeypatch.setattr(DecodedText, "encoded_columns", recording)
    RETURNED.clear()
    options = {"by": "id", "partitions": 1, "workers": 1, "out": tmp_path / "out"}
    laminar.map_partitions(change, {"rows": tmp_path / "in.parquet"}, **options)
    (path,) = (tmp_path / "out").iterdir()
    assert reused == {"mode", "state"}
    assert pq.read_table(path) == pa.Table.from_batches(RETURNED)
    statistics = pq.read_metadata(path).row_group(0).column(1).statistics
    assert (statistics.min, statistics.max) == ("air", "open")
