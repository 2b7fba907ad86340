"""Schemas that mean the same are read together, and ``schema=`` changes no value."""

import datetime
import random
from decimal import Decimal
from itertools import permutations

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import laminar
from laminar import PartitionerMismatchError, SchemaError
from tests.shuffle.partitioned.test_shuffle import on_both
from tests.shuffle.retained.nodes import members

TEXT = [pa.string(), pa.large_string(), pa.string_view(), pa.dictionary(pa.int16(), pa.string())]
LISTS = [pa.list_, pa.large_list, pa.list_view, pa.large_list_view, lambda it: pa.list_(it, 2)]


@pytest.fixture(scope="module")
def nodes():
    with members("ab") as both:
        yield both


def variant(rng, first):
    """Rows, and a table with them in a random schema that means the same as all others."""

    def column(name, kind, values):
        if rng.random() < 0.25:
            return pa.field(name, pa.null()), [None] * len(values)
        if rng.random() < 0.5:
            return pa.field(name, kind, nullable=False, metadata={"by": str(first)}), values
        return pa.field(name, kind), [rng.choice([value, value, None]) for value in values]

    ids = list(range(first, first + rng.choice([0, 1, 300])))
    texts = [f"a text that is not inline {n % 9}" for n in ids]
    item = pa.field(rng.choice(["item", "element"]), rng.choice(TEXT[:3]), rng.random() < 0.5)
    fields, values = zip(
        (pa.field("id", pa.int64()), ids),
        column("key", rng.choice(TEXT), texts),
        column("bytes", rng.choice([pa.binary(), pa.binary_view()]), [b"x" * 20 for _ in ids]),
        column("list", rng.choice(LISTS)(item), [[text, "b"] for text in texts]),
        column("struct", pa.struct([item.with_name("t")]), [{"t": text} for text in texts]),
        strict=True,
    )
    schema = pa.schema(fields, {"writer": str(first)})
    rows = [dict(zip(schema.names, row, strict=True)) for row in zip(*values, strict=True)]
    return rows, pa.Table.from_pylist(rows, schema)


def by_id(rows):
    return sorted(rows, key=lambda row: row["id"])


@pytest.mark.parametrize("seed", range(12))
def test_outputs_that_mean_the_same_are_read_and_merged_together(nodes, tmp_path, seed):
    rng, (a, b) = random.Random(seed), nodes
    variants = [variant(rng, 1000 * task) for task in range(5)]
    places = [{}, {}, {"memory_limit": 0}, {"store": tmp_path}]
    outputs = [
        rng.choice([a, a, b]).write_shuffle("s", rows, by="key", partitions=6, **rng.choice(places))
        for _, rows in variants
    ]
    expected = [row for rows, _ in variants for row in rows]
    for handles in outputs, [b.merge_outputs(outputs)]:
        parts = [b.read_shuffle(handles, number).read_all() for number in range(6)]
        assert by_id(pa.concat_tables(parts).to_pylist()) == expected
        keys = [key for part in parts for key in set(part["key"].to_pylist())]
        assert len(keys) == len(set(keys))
        for part in parts:
            part.validate(full=True)
            assert all(it.nullable or not part[it.name].null_count for it in part.schema)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_senders_that_mean_the_same_give_all_nodes_one_schema(seed):
    rng = random.Random(seed)
    variants = {"a": variant(rng, 0), "b": variant(rng, 1000)}

    def work(node):
        with node.shuffle("s", nodes=["a", "b"], by="key", memory_limit=seed % 2 << 30) as shuffle:
            shuffle.insert(variants[node.id][1])
            shuffle.finish()
            rows = pa.concat_tables(reader.read_all() for _, reader in shuffle)
            assert sum(shuffle.partition_rows.values()) == len(rows)
            return rows

    rows = pa.concat_tables(done.result() for done in on_both(work))
    assert by_id(rows.to_pylist()) == variants["a"][0] + variants["b"][0]


def test_frames_of_different_libraries_are_read_together(nodes):
    data = {"k": [1, 2], "s": ["x", "y"]}
    frames = [pl.DataFrame(data).cast({"s": pl.Categorical}), pd.DataFrame(data), pa.table(data)]
    outputs = [nodes[0].write_shuffle("s", frame) for frame in frames]
    with nodes[1].read_shuffle(outputs) as reader:
        assert pl.DataFrame(reader)["s"].to_list() == ["x", "y"] * 3
    for declared in (output.schema for output in outputs):
        assert pl.DataFrame(nodes[1].read_shuffle(outputs, schema=declared).read_all()).height == 6


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_pandas_frames_without_values_do_not_decide_a_type(nodes, order):
    large = pd.array([2**60 + 1], "Int64")
    frames = [
        pd.DataFrame({"k": [1], "s": ["x"], "n": large}),
        pd.DataFrame({"k": [2], "s": [float("nan")], "n": [None]}),
        pd.DataFrame({"k": pd.array([], "int64"), "s": [], "n": []}),
    ]
    outputs = [nodes[0].write_shuffle("s", frames[n], by="k") for n in order]
    merged = [outputs[0], nodes[0].merge_outputs(outputs[1:])]
    for handles, schema in (outputs, None), (merged, None), (outputs, pa.table(frames[0]).schema):
        rows = nodes[1].read_shuffle(handles, schema=schema).read_all().sort_by("k")
        assert rows.to_pydict() == {"k": [1, 2], "s": ["x", None], "n": [large[0], None]}
        assert rows.to_pandas()["n"].dtype == large.dtype


def test_an_all_null_column_keeps_its_type_only_if_it_is_null_in_all_outputs(nodes):
    categories = pa.array(["a"]).dictionary_encode()
    columns = pa.nulls(1, pa.string()), categories, pa.nulls(1, pa.int8())
    text, encoded, number = (nodes[0].write_shuffle("s", pa.table({"v": it})) for it in columns)
    for outputs, kind in [
        ([text, encoded, number], categories.type),
        ([encoded, text], categories.type),
        ([number, text], pa.int8()),
    ]:
        assert nodes[1].read_shuffle(outputs).read_all()["v"].type == kind


def test_the_metadata_of_pandas_never_names_another_type(tmp_path):
    frames = [{"v": pd.array([None], "string"), "w": [1]}, {"v": [1.5], "w": [None]}]
    outputs = [laminar.write_shuffle("s", pd.DataFrame(it), store=tmp_path) for it in frames]
    assert laminar.read_shuffle(outputs).read_all().to_pandas()["v"][1] == 1.5


DAY = datetime.datetime(2024, 1, 1)  # noqa: DTZ001 - the point of the case
ORDERED = pa.dictionary(pa.int8(), pa.string(), ordered=True)
CONVERSIONS = [
    # The type, a value that converts, one that does not, and the declared type.
    (pa.int64(), 5, 2**40, pa.int32()),
    (pa.int64(), 5, -1, pa.uint64()),
    (pa.int64(), 5, 2**53 + 1, pa.float64()),
    (pa.int32(), 5, 2049, pa.float16()),
    (pa.int64(), 5, 10**5, pa.decimal128(5, 2)),
    (pa.float64(), 5.0, 5.5, pa.int64()),
    (pa.float64(), 1.5, 0.1, pa.float32()),
    (pa.float64(), 1.5, 1e300, pa.float32()),
    (pa.decimal128(9, 3), Decimal("1.5"), Decimal("1.555"), pa.decimal128(9, 2)),
    (pa.decimal128(9, 3), Decimal("1.5"), Decimal("0.1"), pa.float32()),
    (pa.timestamp("us"), DAY, DAY.replace(microsecond=1), pa.timestamp("ms")),
    (pa.timestamp("us"), DAY, DAY.replace(year=3000), pa.timestamp("ns")),
    (pa.binary(), b"ab", b"abc", pa.binary(2)),
    (pa.list_(pa.float64()), [1.5], [0.1], pa.large_list(pa.float32())),
    (pa.list_(pa.int8()), [1, 2], [1], pa.list_(pa.int64(), 2)),
    (pa.list_(pa.int8()), [1], [None], pa.list_(pa.field("item", pa.int8(), False))),
    (pa.struct({"x": pa.float64()}), {"x": 1.5}, {"x": 0.1}, pa.struct({"x": pa.float32()})),
]


@pytest.mark.parametrize(("kind", "fitting", "other", "declared"), CONVERSIONS, ids=str)
def test_a_declared_schema_converts_only_what_keeps_its_value(
    nodes, kind, fitting, other, declared
):
    (a, b), schema = nodes, pa.schema({"n": pa.int64(), "value": declared})
    good, bad = (pa.table({"value": pa.array([it], kind), "n": [1]}) for it in (fitting, other))
    expected = [{"n": 1, "value": fitting}]
    for rows in (
        b.read_shuffle(a.write_shuffle("s", good, schema=schema)).read_all(),
        b.read_shuffle(a.write_shuffle("s", good), schema=schema).read_all(),
    ):
        assert (rows.schema, rows.to_pylist()) == (schema, expected)
    with pytest.raises(SchemaError, match="column 'value' cannot become"):
        a.write_shuffle("s", [good, bad], schema=schema)
    with pytest.raises(SchemaError, match="column 'value' cannot become"):
        b.read_shuffle(a.write_shuffle("s", bad), schema=schema).read_all()


@pytest.mark.parametrize(
    ("values", "declared"),
    [
        (pa.array([1]), pa.string()),
        (pa.array(["1.5"]), pa.decimal128(5, 2)),
        (pa.array([True]), pa.int8()),
        (pa.array([DAY]), pa.date32()),
        (pa.array([DAY]), pa.timestamp("us", "UTC")),
        (pa.array(["a"]), pa.binary()),
        (pa.array(["a"]), ORDERED),
        (pa.array([1]), pa.null()),
        (pa.array([[1]]), pa.list_(pa.null())),
        (pa.array([{"x": 1, "y": 2}]), pa.struct({"x": pa.int64()})),
    ],
    ids=lambda it: str(getattr(it, "type", it)),
)
def test_a_type_with_another_meaning_is_refused(nodes, values, declared):
    rows, schema = pa.table({"value": values}), pa.schema({"value": declared})
    with pytest.raises(SchemaError, match="value"):
        nodes[0].write_shuffle("s", rows, schema=schema)
    with pytest.raises(SchemaError, match="value"):
        nodes[0].write_shuffle("s", [schema.empty_table(), rows])
    with pytest.raises(SchemaError, match="value"):
        nodes[0].read_shuffle(nodes[0].write_shuffle("s", rows), schema=schema)


@pytest.mark.parametrize(
    "columns",
    [
        [pa.array([1], pa.int32()), pa.array([1])],
        [pa.array(["a"], ORDERED), pa.array(["a"])],
        [pa.array([None]), pa.array([1]), pa.array(["a"])],
        [pa.array([None]), *(pl.Series(["a"], dtype=pl.Enum(it)) for it in (["a"], ["b", "a"]))],
    ],
)
def test_without_a_schema_outputs_with_other_types_are_refused(nodes, columns):
    frames = (pl.DataFrame if isinstance(it, pl.Series) else pa.table for it in columns)
    rows = (frame({"value": column}) for frame, column in zip(frames, columns, strict=True))
    with pytest.raises(SchemaError, match="value"):
        nodes[0].read_shuffle([nodes[0].write_shuffle("s", each) for each in rows])


def test_only_nulls_fit_any_type_but_no_required_column(nodes):
    rows, schema = pa.table({"s": pa.nulls(2, pa.int32())}), pa.schema({"s": pa.string()})
    output = nodes[0].write_shuffle("s", rows, schema=schema)
    assert nodes[1].read_shuffle(output).read_all() == pa.table({"s": [None, None]}, schema)
    encoded = pa.table({"s": pa.array(["a", None]).dictionary_encode("encode")})
    for each in rows, encoded:
        with pytest.raises(SchemaError, match="'s' cannot become string not null"):
            nodes[0].write_shuffle("s", each, schema=pa.schema([pa.field("s", pa.string(), False)]))


@pytest.mark.parametrize("function", ["laminar", "spark"])
def test_partitions_do_not_depend_on_the_source_type_of_a_key(nodes, function):
    how = {"by": "k", "partitions": 16, "hash": function}
    schema, keys = pa.schema({"k": pa.int64()}), [None, *range(100)]
    expected = nodes[0].write_shuffle("s", pa.table({"k": keys}), **how)
    for kind in pa.int8(), pa.float64(), pa.decimal128(9, 2):
        rows = pa.table({"k": pa.array(keys, kind)})
        output = nodes[0].write_shuffle("s", rows, schema=schema, **how)
        for number in range(16):
            found, wanted = (nodes[0].read_shuffle(it, number) for it in (output, expected))
            assert found.read_all() == wanted.read_all()
    typed, untyped = (
        nodes[0].write_shuffle("s", pa.table({"k": pa.nulls(1, kind)}), **how)
        for kind in (pa.int64(), pa.null())
    )
    assert typed.partition_rows == untyped.partition_rows


def test_a_read_does_not_convert_keys_that_were_hashed_differently(nodes):
    node, schema = nodes[0], pa.schema({"k": pa.float64()})
    outputs = [node.write_shuffle("s", pa.table({"k": [key]}), by="k") for key in (None, 1, 1.0)]
    with pytest.raises(PartitionerMismatchError, match="the type of key 1"):
        node.read_shuffle(outputs, 0, schema=schema)
    with pytest.raises(PartitionerMismatchError, match="the type of key 1"):
        node.merge_outputs(outputs[:2]).check_copartitioned(outputs[2])
    with pytest.raises(PartitionerMismatchError, match="the type of key 1"):
        outputs[0].check_copartitioned(outputs)
    empty = node.write_shuffle("s", pa.table({"k": [1]})[:0], by="k")
    with pytest.raises(PartitionerMismatchError, match="the type of key 1"):
        node.read_shuffle([empty, outputs[2]])  # or a join's check of the first would mislead
