from decimal import Decimal
from itertools import combinations

import pyarrow as pa
import pytest

from laminar import (
    BroadcastPartitioner,
    CustomPartitioner,
    PartitionerMismatchError,
    RangePartitioner,
    RoundRobinPartitioner,
    SinglePartitioner,
)
from laminar import HashPartitioner as Hash
from laminar.partition.fingerprint import Agreement, fingerprint, hash_classes
from laminar.wire import control

AB, BA = ["a", "b"], ["b", "a"]


def ranges(bound=5, nodes=AB, by=("k",), kind=None, **options):
    return RangePartitioner(by, nodes, pa.table({"k": pa.array([bound], kind)}), **options)


def compare(ours, theirs):
    received = control.decode_fingerprint(control.encode_fingerprint(fingerprint(theirs)))
    Agreement("x", "a", ours, sends=True).check("b", received)


@pytest.mark.parametrize(
    ("ours", "theirs", "named"),
    [
        (Hash(["k"], AB), Hash(["k"], AB, 16), "vnodes: 256 on a, 16 on b"),
        (Hash(["k"], AB), Hash(["k"], [*AB, "c"]), r"nodes: \[a, b\] on a, \[a, b, c\] on b"),
        (Hash(["k"], AB), Hash(["k"], AB, hash="spark"), "hash function: laminar on a, spark"),
        (Hash(["k"], AB, hash="iceberg"), Hash(["k"], AB, hash="spark"), "hash function"),
        (Hash(["k"], AB), Hash(["k", "l"], AB), "the number of key columns"),
        (Hash(["l", "k"], AB), Hash(["k", "l"], AB), "the order of the keys"),
        (Hash(["k"], AB, 2, placement=[0, 1]), Hash(["k"], BA, 2, placement=[0, 1]), "placement"),
        (Hash(["k"], AB), ranges(), "kind: hash on a, range on b"),
        (ranges(), ranges(6), r"boundaries: \[5\] on a, \[6\] on b"),
        (ranges("x" * 999), ranges("x" * 998), "boundaries"),
        (ranges(kind=pa.timestamp("s")), ranges(kind=pa.timestamp("ns")), "boundaries"),
        (ranges(), ranges(nodes=BA), "node order"),
        (ranges(), ranges(by={"k": "descending"}), "sort order"),
        (ranges(), ranges(nulls="at_start"), "sort order"),
        (Hash(["k"], AB), RoundRobinPartitioner(AB), "kind: hash on a, keyless on b"),
        (CustomPartitioner(len, AB), CustomPartitioner(len, BA), "node order"),
    ],
)
def test_a_mismatch_names_the_differing_field(ours, theirs, named):
    compare(ours, ours)
    with pytest.raises(PartitionerMismatchError, match=f"differ in {named}"):
        compare(ours, theirs)


def test_node_order_and_key_names_do_not_matter_to_a_hash():
    ours, theirs = fingerprint(Hash(["left"], AB)), fingerprint(Hash(["right"], BA))
    assert {name: ours[name] for name in ours if ours[name] == theirs.get(name)} == {
        "kind": "hash",
        "nodes": "[a, b]",
        "the number of key columns": "1",
        "hash function": "laminar",
        "hash version": "1",
        "placement version": "1",
        "vnodes": "256",
        "placement": "5c6d8524afa1fc0e",
    }


@pytest.mark.parametrize("function", ["laminar", "spark", "iceberg"])
def test_types_of_one_class_hash_equal_values_alike(function):
    numbers = pa.array(range(1, 50), pa.int32())
    keys = [numbers.cast(f"{u}int{bits}") for u in ("", "u") for bits in (8, 16, 32)]
    keys += [numbers.cast("int64"), numbers.dictionary_encode()]
    keys += [numbers.cast("string").cast(kind) for kind in ("string", "binary", pa.string_view())]
    keys += [
        numbers.cast("date32").cast(t)
        for t in ("date32", "date64", "timestamp[s]", "timestamp[ns]")
    ]
    keys += [
        pa.array(map(Decimal, range(1, 50)), pa.decimal128(*d))
        for d in [(5, 1), (9, 1), (9, 2), (30, 2)]
    ]
    if function != "iceberg":
        keys += [numbers.cast(kind) for kind in ("uint64", "float32", "float64")]
        keys += [pa.ListArray.from_arrays(range(50), key) for key in keys[-3:]]
    by = Hash(["k"], AB, hash=function)
    for pair in combinations(keys, 2):
        left, right = (by.vnodes(pa.record_batch({"k": key})).tolist() for key in pair)
        alike = hash_classes(pair[0].type, function) == hash_classes(pair[1].type, function)
        if alike or function == "laminar":
            assert (left == right) == alike, [key.type for key in pair]


def test_key_types_are_learned_from_values_only():
    agreement = Agreement("x", "a", Hash(["k"], AB), sends=True)
    for guessed in (pa.array([], "float64"), pa.array([None], "string"), pa.nulls(1)):
        assert not agreement.learn(pa.record_batch({"k": guessed}))
    assert agreement.learn(pa.record_batch({"k": [1]}))
    with pytest.raises(PartitionerMismatchError, match="key 1: integer on a, then float on a"):
        agreement.learn(pa.record_batch({"k": [1.0]}))


def test_keyless_partitioners_are_compatible():
    keyless = [SinglePartitioner("a"), SinglePartitioner("b"), RoundRobinPartitioner(AB)]
    assert [fingerprint(each) for each in keyless] == [{"kind": "keyless"}] * 3
    assert fingerprint(BroadcastPartitioner(AB)) == {}
