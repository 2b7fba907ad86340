"""Invariant: a JSON number keeps its value, or a note names its column."""

import struct
from decimal import Decimal
from itertools import takewhile
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from tests.io.read.generated import in_files, read_as_job, with_block_sizes
from tests.io.test_input_options import read
from tests.seeds import seeds


def digits(random, count):
    return str(random.randrange(10 ** (count - 1), 10**count))


def any_double(random):
    return struct.unpack("d", struct.pack("Q", random.randrange(0x7FE << 52)))[0]


PRINTED_DOUBLES = [
    lambda random: repr(random.random()),
    lambda random: repr(-any_double(random)),
    lambda random: f"{random.random():.17g}",
    lambda random: f"{random.random():.18e}",
    lambda random: f"{random.random() * 100:.20f}",
]
DECIMALS = [
    lambda random: f"{digits(random, 4)}.{digits(random, 18)}",
    lambda random: f"-{digits(random, 16)}.{digits(random, 2)}",
    lambda random: f"{digits(random, 25)}e-7",
    lambda random: digits(random, 30),
]
OTHERS = [
    lambda random: f"0.9{digits(random, 16)}",
    lambda random: f"1.{digits(random, 50)}",
    lambda random: f"{random.randint(1, 9)}.5e-{random.randint(324, 999)}",
]
NUMBERS = [*PRINTED_DOUBLES, *DECIMALS, *OTHERS]


@pytest.mark.slow
@seeds(len(NUMBERS), 40 * len(NUMBERS))
def test_number_is_kept_or_noted(tmp_path, monkeypatch, seed):
    random, make = Random(seed), NUMBERS[seed % len(NUMBERS)]
    texts = ["0.5"] * 6 + [make(random) for _ in range(4)]
    other = random.choice(['"1.2.3.4.5.6.7.8.9.10"', '" 1.2.3.4.5.6.7.8.9.10e"', "1" * 18])
    lines = [f'{{"id": {n}, "v":{text}, "w": {other}}}\n' for n, text in enumerate(texts)]
    select = random.choice([None, ("id", "v")])
    if select:  # makes the reader rewrite each line
        lines[0] = lines[0].replace(other, "[]")
    with_block_sizes(monkeypatch, random)
    schema, rows, notes = read_as_job(
        in_files(tmp_path / "in", "jsonl", "", lines, random), select=select
    )
    found, is_noted = [row["v"] for row in rows], any("'v'" in note for note in notes)
    if make in DECIMALS:
        assert found == list(map(Decimal, texts))
        assert is_noted
    else:
        assert (schema.field("v").type, found) == (pa.float64(), list(map(float, texts)))
        printed = [(Decimal(repr(it)), Decimal(f"{it:.17g}")) for it in found]
        is_kept = all(Decimal(text) in forms for text, forms in zip(texts, printed, strict=True))
        assert is_noted == (make in OTHERS and not is_kept)


@pytest.fixture
def amounts(tmp_path):
    (tmp_path / "a.jsonl").write_text('{"id": 1, "v": 99999999999999.99}\n')
    return tmp_path


def test_column_that_is_double_in_another_file_is_rounded_with_a_note(amounts):
    pq.write_table(pa.table({"id": [2], "v": [1.5]}), amounts / "b.parquet")
    table, plan = read(amounts)
    assert table["v"].to_pylist() == [99999999999999.98, 1.5]
    assert "'v' is double, which rounds 99999999999999.99 to 99999999999999.98" in plan.notes[0]


def test_watched_folder_keeps_all_digits(amounts):
    source, _ = flow.folder(amounts).planned()
    items = takewhile(bool, source.read(dict.fromkeys(source.splits())))
    assert pa.Table.from_batches(batch for *_, batch in items)["v"].equals(read(amounts)[0]["v"])
