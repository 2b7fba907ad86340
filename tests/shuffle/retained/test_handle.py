"""Handles: their sizes, and the checks that producers agree."""

import gc
import pickle
from unittest.mock import patch

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import laminar
from laminar.shuffle.retained import handle, read_options
from tests.shuffle.retained.nodes import member, table


@pytest.fixture(scope="module")
def node():
    with member("a") as started:
        yield started


def test_a_handle_is_small_and_a_selected_one_has_only_its_share(node):
    output = node.write_shuffle("s", table(100_000), by="id", partitions=10_000)
    assert len(pickle.dumps(output)) < 8 * 10_000
    selected = pickle.loads(pickle.dumps(output.select([9999, 3])))
    assert len(pickle.dumps(selected)) < 1000
    assert {selected} == {output}
    assert selected.partition_bytes == {n: output.partition_bytes[n] for n in (3, 9999)}
    assert node.read_shuffle([selected]).read_all().num_rows == selected.rows
    with pytest.raises(laminar.ConfigError, match="selected without partition 4"):
        node.read_shuffle([selected], [3, 4])
    node.drop_output(selected)


def test_the_bytes_of_a_partition_follow_its_values(node):
    rows = pa.table({"text": ["x" * 1000, "x" * 10] * 2000})
    output = node.write_shuffle("s", rows, partition=[0, 2] * 2000, partitions=4)
    assert output.partition_bytes == pytest.approx({0: 2000 * 1004, 2: 2000 * 14}, rel=0.02)
    assert (output.name, output.node, output.partitions, output.rows) == ("s", "a", 4, 4000)
    assert output.size_bytes == output.partition_bytes.total()


ROWS = pa.table({"k": [1], "v": [2]})


@pytest.mark.parametrize(
    ("rows", "options", "error", "message"),
    [
        (ROWS, {"partitions": 5}, laminar.PartitionerMismatchError, "partitions: 2 in .* 5 in"),
        (ROWS, {"hash": "spark"}, laminar.PartitionerMismatchError, "hash function"),
        (ROWS, {"by": "v"}, laminar.PartitionerMismatchError, r"key columns: \['k'\] .* \['v'\]"),
        (ROWS, {"boundaries": ROWS}, laminar.PartitionerMismatchError, "kind"),
        (ROWS, {"by": None, "partition": 0}, laminar.PartitionerMismatchError, "kind"),
        (pa.table({"k": [1.0], "v": [2]}), {}, laminar.PartitionerMismatchError, "type of key 1"),
        (pa.table({"k": [1], "v": ["2"]}), {}, laminar.SchemaError, r"got \(v: string\)"),
    ],
)
def test_producers_that_disagree_are_refused(node, rows, options, error, message):
    how = {"by": "k", "partitions": 2}
    outputs = node.write_shuffle("s", ROWS, **how), node.write_shuffle("s", rows, **how | options)
    with pytest.raises(error, match=message):
        node.read_shuffle(outputs, [0])


def test_the_sides_of_a_join_need_only_keys_that_hash_alike(node):
    left = node.write_shuffle("l", ROWS, by="k")
    left.check_copartitioned(node.write_shuffle("r", pa.table({"id": np.int32([1])}), by="id"))
    with pytest.raises(laminar.PartitionerMismatchError, match=r"integer in .* bytes in"):
        left.check_copartitioned(node.write_shuffle("r", pa.table({"id": ["1"]}), by="id"))


def test_misuse_is_refused(node):
    output = node.write_shuffle("s", ROWS, by="k", partitions=4)
    for outputs, partitions, message in [
        ([output], [4], "0 to 3, got 4"),
        ([output], [-1], "0 to 3, got -1"),
        ([output], [1, 1], "listed twice"),
        ([output], "1", "partitions must be a whole number"),
        ([output], iter("1"), "must be integers"),
        ([output], [True, False], "got list of bool"),
        ([output], iter([True, False]), "not booleans"),
        ([output, output], None, "each handle once"),
        ([output, node.copy_output(output), output], None, "each handle once"),
        ([output, node.copy_output(output.select(1))], None, "would be duplicated"),
        ("s", None, "outputs must be a ShuffleOutput"),
        (iter([output, "s"]), None, "expected a handle"),
    ]:
        with pytest.raises(laminar.ConfigError, match=message):
            node.read_shuffle(outputs, partitions)
    halves = [output.select([0, 1]), output.select([2, 3])]
    assert node.read_shuffle(halves).read_all() == ROWS
    for call, message in [
        (lambda: node.drop_shuffle(output), "call drop_output"),
        (lambda: node.write_shuffle("s", ROWS, partitions=4), "pass partition="),
        (lambda: node.write_shuffle("s", ROWS, by="k", partition=0), "omit partition"),
        (lambda: node.write_shuffle("", ROWS), "non-empty"),
    ]:
        with pytest.raises(laminar.ConfigError, match=message):
            call()
    with pytest.raises(laminar.UnsupportedKeyError, match="'key': not found"):
        node.write_shuffle("s", ROWS.slice(0, 0), by="key")


def test_a_list_is_checked_once_and_any_other_list_again(node):
    first, second = (node.write_shuffle("s", ROWS, by="k", partitions=4) for _ in range(2))
    with patch.object(read_options, "check_readable", wraps=read_options.check_readable) as check:
        rows = [len(node.read_shuffle([first, second], n).read_all()) for n in range(4)]
    assert (sum(rows), check.call_count) == (2 * len(ROWS), 1)
    for handles, partition, message in [
        ([first, second.select(0)], 1, "selected without"),
        ([first, first], 1, "duplicated"),
        ([first, second], 4, "must be 0 to 3"),
    ]:
        with pytest.raises(laminar.ConfigError, match=message):
            node.read_shuffle(handles, partition)
    with pytest.raises(laminar.SchemaError):
        node.read_shuffle([first, second], schema=pa.schema([]))


def test_an_argument_is_converted_whatever_an_earlier_call_has_passed(node):
    output = node.write_shuffle("s", ROWS, by="k", partitions=4)
    for partitions in ([1, 2], 3, [3]):
        rows = node.read_shuffle(output, np.array(partitions)).read_all()
        assert len(rows) == output.select(partitions).rows
    with pytest.raises(laminar.ConfigError):
        node.read_shuffle(output, ["3"])


def test_a_handle_of_a_newer_release_is_refused(node):
    rebuild, (_, *state) = node.write_shuffle("s", ROWS, owner=node.id).__reduce__()
    with pytest.raises(laminar.NewerFormatError, match="version 5"):
        rebuild(handle.HANDLE_VERSION + 1, *state)


@pytest.mark.parametrize("nested", [False, True])
def test_enums_with_other_categories_are_other_types(node, nested):
    frames = [
        pl.DataFrame({"c": pl.Series([*it], dtype=pl.Enum([*it]))}) for it in ("ab", "ab", "cd")
    ]
    frames = [frame.select(pl.struct("c")) if nested else frame for frame in frames]
    outputs = [node.write_shuffle("s", frame) for frame in frames]
    assert pl.DataFrame(node.read_shuffle(outputs[:2])).equals(pl.concat(frames[:2]))
    for call in (lambda: node.read_shuffle(outputs), lambda: node.write_shuffle("s", frames)):
        with pytest.raises(laminar.SchemaError, match="categories of its polars Enum"):
            call()


def test_a_range_index_is_not_put_on_other_rows(node):
    frame = pd.DataFrame({"k": range(10, 15)}, pd.RangeIndex(10, 15, name="id"))
    found = node.read_shuffle(node.write_shuffle("s", pa.table(frame), by="k")).read_pandas()
    assert (found.index.name, list(found.index)) == (None, list(range(5)))


def test_checked_lists_do_not_keep_a_chain_of_earlier_handles(node):
    previous = node.write_shuffle("chain", table(1))
    for _ in range(20):
        newest = node.write_shuffle("chain", table(1))
        assert len(node.read_shuffle([newest, previous]).read_all()) == 2
        previous = newest
    node.drop_shuffle("chain")
    gc.collect()
    handles = [item for item in gc.get_objects() if type(item) is handle.ShuffleOutput]
    assert sum(item.name == "chain" for item in handles) <= 2
