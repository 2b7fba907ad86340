"""An input that Laminar has partitioned by the key is read in place, unless a row is misplaced."""

import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.query.distribution import stages
from laminar.query.memory import Memory
from tests.query.keyed_tables import JOINS, condition, family, keyed_table, seeds, write
from tests.query.mechanisms import with_any_stored_partitions, with_filters, write_partitioned
from tests.query.workers import assert_same, duckdb_alone, run, without_memory

GROUPS = "select k, count(*), sum(v) from t group by k"
ROWS = pa.table({"k": [*range(200), None] * 2, "v": range(402)})


def run_and_compare(text, inputs, partitions=12, **options):
    outcome = run(text, inputs, workers=2, partitions=partitions, **options)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    return outcome


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        GROUPS,
        "select a.v, b.v w from t a full join t b on a.k = b.k",
        "select v, rank() over (partition by k order by v) from t where v > 3",
    ],
)
def test_no_row_is_shuffled(text, tmp_path):
    outcome = run_and_compare(text, {"t": write_partitioned(ROWS, tmp_path, ["k"], 4)})
    assert len(outcome.stages) == 1
    assert outcome.notes == ()


@pytest.mark.slow
def test_appended_files_and_a_filter_of_the_input_keep_the_partitions(tmp_path):
    write_partitioned(ROWS, tmp_path, ["k"], 4)
    write_partitioned(ROWS[150:250], tmp_path, ["k"], 4, "0b")
    outcome = run(GROUPS, {"t": tmp_path}, partitions=4, where="v > 160")
    expected = duckdb_alone(GROUPS.replace("group", "where v > 160 group"), {"t": tmp_path})
    assert_same(outcome.table, expected, ordered=False)
    assert len(outcome.stages) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 400))
def test_a_join_of_inputs_with_any_partitions_equals_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    on = condition(rng)
    a, b = (keyed_table(rng, family(seed), rng.choice([6, 40]), hot=0.3) for _ in "ab")
    keys = sorted((key for key in "kj" if f"a.{key}" in on), key=lambda key: on.index(f"a.{key}"))
    inputs = {"a": write_partitioned(a, tmp_path / "a", keys, rng.choice([2, 3, 4]))}
    if by := rng.choice([keys, keys, keys[::-1], ["v"], None]):
        inputs["b"] = write_partitioned(b, tmp_path / "b", by, rng.choice([2, 3, 4]))
    else:
        inputs["b"] = write(b, tmp_path / "b")
    with_any_stored_partitions(monkeypatch)
    if seed % 3 == 0:
        without_memory(monkeypatch)
    else:
        with_filters(monkeypatch, bloom=seed % 3 == 1)
    outcome = run_and_compare(rng.choice(list(JOINS.values())).format(a="a", b="b", on=on), inputs)
    kind = a["k"].type
    if kind == b["k"].type and not pa.types.is_floating(kind) and " = " in on and by == keys:
        assert "in place" in outcome.mechanisms or len(outcome.stages) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "change_files",
    [
        lambda folder: write_partitioned(ROWS, folder, ["k"], 3, "0b"),
        lambda folder: write_partitioned(ROWS, folder, ["v"], 4, "0b"),
        lambda folder: write_partitioned(ROWS, folder, ["k"], 4, "0b", "spark"),
        lambda folder: pq.write_table(ROWS, folder / "rows.parquet"),
        lambda folder: next(folder.glob("part-00003-*")).unlink(),
    ],
    ids=["count", "key", "hash", "name", "last partition"],
)
def test_an_input_with_other_files_is_shuffled(change_files, tmp_path):
    change_files(write_partitioned(ROWS, tmp_path, ["k"], 4))
    assert "in place" not in run_and_compare(GROUPS, {"t": tmp_path}).mechanisms


@pytest.mark.slow
@pytest.mark.parametrize("text", [GROUPS, "select count(*) from t a join t b using (k)"])
def test_a_misplaced_row_that_the_sample_misses_makes_the_query_shuffle(text, tmp_path):
    write_partitioned(ROWS, tmp_path, ["k"], 2)
    for number in range(1, 8):
        write_partitioned(ROWS[:20], tmp_path, ["k"], 2, f"{number}a")
    first, second = sorted(tmp_path.iterdir())[1], max(tmp_path.iterdir())
    pq.write_table(pa.concat_tables([pq.read_table(first), pq.read_table(second)[:1]]), first)
    outcome = run_and_compare(text, {"t": tmp_path})
    assert "in place" not in outcome.mechanisms
    assert [note for note in outcome.notes if "keys of other partitions" in note]


@pytest.mark.slow
def test_a_stored_partition_that_is_too_large_to_build_is_shuffled(tmp_path, monkeypatch):
    hot = pa.table({"k": [7] * 3000 + list(range(1000)), "v": range(4000)})
    monkeypatch.setattr(Memory, "build_bytes", hot.nbytes)
    monkeypatch.setattr(Memory, "broadcast_bytes", 0)
    monkeypatch.setattr(stages, "TINY_BYTES", -1)
    inputs = {
        "a": write_partitioned(hot, tmp_path / "a", ["k"], 4),
        "b": write(pa.table({"k": range(5000)}), tmp_path / "b"),
    }
    assert (
        "in place"
        not in run_and_compare("select sum(v) from a join b using (k)", inputs).mechanisms
    )
