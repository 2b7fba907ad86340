"""Invariant: the rows that an error of ``map_batches`` names are the rows of the failed call."""

import random
import re
from itertools import groupby
from pathlib import Path

import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.compute.batches import row_locations
from laminar.compute.batches.row_locations import describe_rows, preceding_parts
from laminar.errors import FunctionError
from laminar.io.read.plan import Split

pytestmark = pytest.mark.usefixtures("on_threads")


def named_rows(text):
    """The name of the file, and the number, of each row that ``text`` names."""
    spans = re.findall(r"rows? (\d+)(?: to (\d+))? of ([^\s,;]+)", text)
    return [
        (Path(file).stem, row)
        for first, last, file in spans
        for row in range(int(first), int(last or first) + 1)
    ]


def failure(source, bad_id, **options):
    def fail(batch):
        if bad_id in (ids := batch["id"].to_pylist()):
            raise ValueError(*ids)

    with pytest.raises(FunctionError) as raised:
        laminar.map_batches(fail, source, workers=1, **options)
    heading, *_, cause = str(raised.value).splitlines()
    return heading, list(map(int, re.findall(r"\d+", cause)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_an_error_names_the_files_and_rows_of_its_batch(seed, tmp_path):
    rng, places = random.Random(seed), {}
    is_filtered, is_text = seed % 2, seed // 2 % 2
    for name in "abcde":
        ids = range(100 * ord(name), 100 * ord(name) + rng.choice([1, 4, 30]))
        if is_text:
            pyarrow.csv.write_csv(pa.table({"id": ids}), tmp_path / f"{name}.csv")
        else:
            pq.write_table(pa.table({"id": ids}), tmp_path / f"{name}.parquet", row_group_size=7)
        kept = [number for number in ids if number % 3 or not is_filtered]
        places |= {number: (name, row) for row, number in enumerate(kept)}
    heading, ids = failure(
        tmp_path,
        rng.choice(list(places)),
        batch_rows=rng.choice([3, 20]),
        partitions=rng.choice([1, 3]),
        where="id % 3 > 0" if is_filtered else None,
    )
    assert named_rows(heading) == [places[number] for number in ids]
    assert ("match the filter" in heading) == is_filtered


def test_rows_in_memory_have_their_position_in_the_input():
    heading, _ = failure(pa.table({"id": range(20)}), 17, batch_rows=5, partitions=2)
    assert "(rows 15 to 19 of the input;" in heading


def split_of(source, rows, *, is_stated):
    return Split(source, "csv", tuple(rows), len(rows) if is_stated else None, 1000, "")


def count(splits):
    return sum(len(split.pieces) for split in splits)


def test_rows_count_from_the_start_of_a_file_of_many_splits():
    rng = random.Random(0)
    for _ in range(300):
        sources = sorted(rng.choices("abc", k=8))
        splits, rows_by_split = [], []
        for source, group in groupby(sources):
            rows = range(0)
            for _ in group:
                rows = range(rows.stop, rows.stop + rng.randrange(4))
                splits.append(split_of(source, rows, is_stated=rng.random() < 0.5))
                rows_by_split.append([(source, row) for row in rows])
        first, stop = sorted(rng.sample(range(9), 2))
        if places := [place for rows in rows_by_split[first:stop] for place in rows]:
            start, end = sorted(rng.sample(range(len(places) + 1), 2))
            preceding = list(preceding_parts(splits, "", is_filtered=False))[first]
            text = describe_rows(range(start, end), splits[first:stop], preceding, count, "")
            assert named_rows(text) == places[start:end]


def test_a_large_text_file_is_not_read_again(monkeypatch):
    monkeypatch.setattr(row_locations, "COUNTED_BYTES_MAX", 1500)
    splits = [split_of("a", range(9), is_stated=False)] * 3
    *_, preceding = preceding_parts(splits, "", is_filtered=False)
    text = describe_rows(range(2, 4), splits[2:], preceding, pytest.fail, "")
    assert text.startswith("rows 2 to 3 of a after about its first 2")


def test_a_batch_of_many_files_names_the_first_and_the_last():
    splits = [split_of(f"f{number}", range(2), is_stated=True) for number in range(12)]
    text = describe_rows(range(1, 23), splits, row_locations.Preceding(), count, "")
    assert text == "row 1 of f0, all rows of the next 10 files, row 0 of f11"
