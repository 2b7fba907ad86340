"""Groups agree with keyed state on which keys are equal."""

import numpy as np
import pyarrow as pa
import pytest

from laminar import flow
from laminar.flow.operators import grouping
from laminar.partition.hashing import hash_columns

NAN = float("nan")


@pytest.mark.parametrize("collide", [False, True])
@pytest.mark.parametrize(
    "keys",
    [
        pa.array([0.0, NAN, None, -0.0, -NAN]),
        pa.array([[0.0], [NAN], [], [-0.0], [-NAN]]),
        pa.array([{"x": x} for x in (0.0, NAN, None, -0.0, -NAN)]),
        pa.DictionaryArray.from_arrays([0, 1, 2, 3, None], ["a", None, "b", "a"]),
        pa.array([-(2**63), 2**63 - 1, 0, -(2**63), 2**63 - 1]),
        pa.array([2**64 - 1, 1, 0, 2**64 - 1, 1], pa.uint64()),
    ],
    ids=lambda keys: str(keys.type),
)
def test_equal_keys_are_one_group_even_if_hashes_collide(keys, collide, monkeypatch):
    if collide:
        monkeypatch.setattr(grouping, "hash_columns", lambda _: np.zeros(len(keys), np.uint64))
    batch, state = pa.record_batch({"k": keys}), flow.KeyedState(["k"])
    ids, first = grouping.group(batch, ["k"])
    assert first[ids].tolist() == [0, 1, 2, 0, 1]
    state.put(batch)
    assert len(state) == 3


def test_long_runs_of_sparse_keys_are_grouped():
    batch = pa.record_batch({"k": np.repeat([10**9, 5, 10**9], 50), "odd": np.arange(150) % 2})
    ids, first = grouping.group(batch, ["k", "odd"])
    assert first[ids].tolist() == [0, 1] * 25 + [50, 51] * 25 + [0, 1] * 25


@pytest.mark.parametrize("seed", range(30))
def test_groups_are_those_of_a_dict_for_any_range_and_number_of_values(seed):
    rng, rows, columns = np.random.default_rng(seed), 3000, {}
    for name in "abc"[: 1 + seed % 3]:
        spread = rng.choice([10, 10**4, 10**9, 2**61, 2**63 - 1])
        values = rng.integers(-spread, spread, rng.choice([3, 1000, 10**5]))
        columns[name] = rng.choice(values, rows)
        if rng.random() < 0.3:  # text that the first column nearly determines
            columns[name] = (
                columns["a"].astype(np.int64) // 2 + (rng.random(rows) < seed % 2 / 99)
            ).astype(str)
    ids, first = grouping.group(pa.record_batch(columns), list(columns))
    firsts = {}
    keys = zip(*columns.values(), strict=True)
    assert first[ids].tolist() == [firsts.setdefault(key, row) for row, key in enumerate(keys)]
    assert len(first) == len(firsts)


@pytest.mark.parametrize("hash_bits", [12, 64])
@pytest.mark.parametrize("by", ["t", "tu", "tn", "ntf", "uf"])
def test_groups_of_many_texts_are_those_of_a_dict(by, hash_bits, monkeypatch):
    def short_hash(columns):
        return hash_columns(columns) << np.uint64(64 - hash_bits)

    monkeypatch.setattr(grouping, "hash_columns", short_hash)
    rng, rows = np.random.default_rng(hash_bits), 40_000
    batch = pa.record_batch(
        {
            "t": pa.array(rng.integers(0, 30_000, rows).astype(str), mask=rng.random(rows) < 0.01),
            "u": rng.choice(["", "a", "b"], rows),
            "n": rng.integers(0, 3, rows),
            "f": rng.choice([0.0, -0.0, 1.5], rows),
        }
    )
    ids, first = grouping.group(batch, list(by))
    firsts = {}
    keys = zip(*(batch[name].to_pylist() for name in by), strict=True)
    assert first[ids].tolist() == [firsts.setdefault(key, row) for row, key in enumerate(keys)]
    assert len(first) == len(firsts)


@pytest.mark.parametrize("numbers", [np.arange(1 << 16) // 64, np.arange(1 << 16) % 1025])
def test_repetitive_text_is_not_hashed(numbers, monkeypatch):
    hashed = []

    def recorded_hash(columns):
        hashed.extend(values.type for values in columns)
        return hash_columns(columns)

    monkeypatch.setattr(grouping, "hash_columns", recorded_hash)
    batch = pa.record_batch({"text": numbers.astype(str), "flag": numbers % 2 == 0})
    assert len(grouping.group(batch, ["text", "flag"]).first) == len(set(numbers))
    assert hashed == [pa.bool_()]


@pytest.mark.parametrize("seed", range(20))
def test_last_rows_are_those_that_a_dictionary_keeps(seed):
    rng = np.random.default_rng(seed)
    choices = [[0, 1, 5], [0, 2**57, 2**61], [-(2**63), 2**63 - 1], [1, None], ["a", "b", None]]
    count = [0, 1, 32, 33][seed % 4]
    columns = [choices[seed % 5], *([[1, 2]] if seed % 3 == 0 else [])]
    keys = [tuple(values[rng.integers(len(values))] for values in columns) for _ in range(count)]
    arrays = [pa.array([key[n] for key in keys], pa.array(it).type) for n, it in enumerate(columns)]
    batch = pa.record_batch(arrays, ["a", "b"][: len(arrays)])
    expected = {key: row for row, key in enumerate(keys)}
    assert sorted(grouping.last_rows(batch, batch.schema.names)) == sorted(expected.values())
