"""Invariant: after each commit, a table equals a dictionary that has taken the same changes."""

import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import ConfigError, LaminarError, OutputError
from laminar.flow.staging import committer, stored_parts
from tests.flow.staging.targets import needs_postgres, on_all

NAMES = ["", "a", "A", "a ", "o'b\\", '"; DROP TABLE t; --', "é\n,%s", "\\N", "z" * 300]


@on_all
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(it, marks=pytest.mark.slow) for it in range(1, 6))]
)
def test_a_table_follows_a_dictionary(target, staging, monkeypatch, seed):
    rng, has_version = random.Random(seed), seed % 2 == 0
    monkeypatch.setattr(stored_parts, "PART_BYTES", rng.choice([200, 1 << 20]))
    monkeypatch.setattr(committer, "CHUNK_BYTES", rng.choice([1, 1 << 20]))
    options = {"version": "version"} if has_version else {}
    if target.kind == "delta" and seed % 3 == 0:
        options["partition_by"] = "part"
    staging = staging(key=["name", "number"], deleted="gone", **options)
    model, deleted_at = {}, {}
    for step in range(8):
        rows, names = [], rng.sample(NAMES, rng.choice([1, 3, len(NAMES)]))
        for _ in range(rng.choice([1, 5, 30])):
            key = rng.choice(names), rng.choice([-(2**63), 0, 7])
            # What an older change does after a delete has a test of its own.
            version = max(step + rng.randrange(-3, 4), deleted_at.get(key, -9))
            row = (*key, version, rng.choice([None, rng.random()]), rng.randrange(3))
            gone = rng.choice([True, False, False, None])
            rows.append((*row, gone))
            if has_version and key in model and model[key][2] > version:
                continue
            model[key] = row
            if gone:
                deleted_at[key] = model.pop(key)[2]
        types = [rng.choice([pa.string(), pa.large_string(), pa.string_view()]), pa.int64()]
        types += [pa.int32(), pa.float64(), pa.int64(), pa.bool_()]
        columns = map(pa.array, zip(*rows, strict=True), types)
        names = ["name", "number", "version", "value", "part", "gone"]
        staging.checkpoint(pa.record_batch(list(columns), names))
        if rng.random() < 0.6 or step == 7:
            staging.commit()
            assert target.rows() == sorted(model.values(), key=repr)


MOMENT = datetime.fromisoformat("2025-01-02 03:04:05.678901")
ASCENDING = {
    "integer": pa.array([9, 10, 2**63 - 1]),
    "float": pa.array([-0.5, 0.1, 1e300]),
    "date": pa.array([date(1, 1, 1), date(2025, 1, 2), date(9999, 12, 31)]),
    "timestamp": pa.array([MOMENT, MOMENT + timedelta(microseconds=1), MOMENT.replace(year=9999)]),
    "instant": pa.array(
        [MOMENT.replace(tzinfo=UTC) + timedelta(microseconds=it) for it in (0, 1, 10**6 - 678901)],
        pa.timestamp("ns", "Asia/Tokyo"),
    ),
}
KEYS = ASCENDING | {
    "decimal": pa.array([Decimal(f"123456789012345678901.{it}") for it in (10, 11, 99)]),
    "bytes": pa.array([b"", b"\0\xff", b"\\x00"]),
    "text": pa.array(["é" * 40 + it for it in ("", "a", "\U0010ffff")]),
    "category": pa.array(["a", "b", "c"]).dictionary_encode(),
}


@on_all
@pytest.mark.parametrize("kind", KEYS)
@pytest.mark.slow
def test_a_key_of_any_type_matches_its_stored_row(target, staging, kind):
    staging = staging(key="k")
    staging.write(v=[0, 1, 2], k=KEYS[kind])
    for position in range(3):
        staging.write(v=[10 + position], k=KEYS[kind].slice(position, 1))
    assert [row[0] for row in target.rows()] == [10, 11, 12]


@on_all
@pytest.mark.parametrize("kind", ASCENDING)
@pytest.mark.slow
def test_the_greatest_version_wins_against_the_stored_row(target, staging, kind):
    staging, versions = staging(key="k", version="version", deleted="gone"), ASCENDING[kind]
    for label, positions in [("first", [1] * 5), ("second", [0, 1, 2, 0, 1])]:
        gone = [False] * 3 + [label == "second"] * 2
        staging.write(k=range(5), v=[label] * 5, version=versions.take(positions), gone=gone)
    assert [row[:2] for row in target.rows()] == list(
        enumerate(["first", "second", "second", "first"])
    )


@on_all
def test_an_old_change_in_a_commit_after_a_delete_inserts_the_row_again(target, staging):
    staging = staging(key="k", version="version", deleted="gone")
    staging.write(k=[1, 1], version=[5, 3], gone=[True, False])
    assert target.rows() == []
    staging.write(k=[1], version=[3], gone=[False])
    assert target.rows() == [(1, 3)]


@on_all
def test_columns_that_the_stream_lacks_keep_their_values(target, staging):
    staging = staging(key="k")
    staging.write(k=[1], a=["a"], b=["b"])
    staging.write(b=["c", "d"], k=[1, 2])
    staging.write(k=[2, 3])
    assert target.rows() == [(1, "a", "c"), (2, None, "d"), (3, None, None)]


@on_all
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.slow
def test_a_change_keeps_the_columns_that_only_other_changes_have(target, staging, seed):
    rng, version = random.Random(seed), "n" if seed % 2 else None
    staging, model = staging(key="k", version=version), {0: {"k": 0, "n": 0, "a": 0, "b": [0]}}
    staging.write(pa.RecordBatch.from_pylist([model[0]]))
    schema = pa.schema({"k": "int64", "n": "int64", "a": "int64", "b": pa.list_(pa.int64())})
    for _ in range(4):
        batches = []
        for number in sorted(rng.sample(range(40), 5)):
            row = {"k": rng.randrange(3), "n": number, "a": rng.choice([None, number])}
            row["b"] = [number]
            names = ["k", "n", *rng.sample("ab", rng.randrange(3))]
            batches.append(pa.RecordBatch.from_pylist([row], schema).select(names))
            stored = model.setdefault(row["k"], dict.fromkeys(row) | {"n": 0})
            if version is None or stored["n"] <= number:
                stored.update({name: row[name] for name in names})
        staging.checkpoint(*batches)
        staging.commit()
        found = [(*row[:3], str(row[3])) for row in target.rows()]
        assert found == [(k, it["n"], it["a"], str(it["b"])) for k, it in sorted(model.items())]


@on_all
@pytest.mark.parametrize("zone", [None, "UTC", "America/New_York", "+05:45"])
@pytest.mark.parametrize("unit", ["s", "ms", "us", "ns"])
@pytest.mark.slow
def test_a_timestamp_of_any_unit_and_zone_is_an_exact_version(target, staging, unit, zone):
    rng, per_second = random.Random(unit), {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}[unit]
    if target.kind == "postgres":
        target.set("TimeZone = 'America/New_York'")
    # Around 1970, and around the hour that New York's clocks repeat.
    seconds = [0, 1_762_063_200 - 1800, 1_762_063_200, 1_762_063_200 + 1800]
    step = max(1, per_second // 10**6)
    counts = [second * per_second + it * step for second in seconds for it in (-1, 0, 1)]
    staging, model = staging(key="k", version="at", deleted="gone"), {}
    for label in range(4):
        versions, gone = rng.choices(counts, k=60), [label == 3] * 60
        at = pa.array(versions, pa.timestamp(unit, zone))
        staging.write(k=range(60), label=[label] * 60, at=at, gone=gone)
        for key, version in enumerate(versions):
            model[key] = max(model.get(key, (version, label)), (version, label))
        kept = {key: winner for key, (_, winner) in model.items() if winner != 3}
        assert {row[0]: row[1] for row in target.rows()} == kept


@pytest.mark.parametrize(
    ("target", "declared", "first", "second"),
    [
        ("delta", None, "2025-01-02 09:00:00", "2025-01-02T09:00"),
        ("sqlite", "TEXT COLLATE NOCASE", "Ada", "ada"),
        ("sqlite", "TEXT COLLATE RTRIM", "a ", "a"),
        *(
            pytest.param("postgres", *case, marks=needs_postgres)
            for case in [
                ("uuid", "0" * 31 + "A", "00000000-0000-0000-0000-00000000000a"),
                ("citext", "Ada", "ada"),
                ("char(3)", "a ", "a"),
                ("numeric", "1.50", "1.5"),
                ("int", "5", "5.0"),
                ("timestamptz", "2025-01-02T10:00+01:00", "2025-01-02T09:00Z"),
            ]
        ),
    ],
    indirect=["target"],
)
@pytest.mark.parametrize("gone", [False, True])
def test_a_second_spelling_of_a_key_within_a_commit_is_rejected(
    target, staging, tmp_path, declared, first, second, gone
):
    if declared is None:
        deltalake.DeltaTable.create(target.path, pa.schema({"k": "timestamp[us]", "v": "int64"}))
    else:
        extension = "CREATE EXTENSION citext; " if declared == "citext" else ""
        target.execute(f"{extension}CREATE TABLE t (k {declared} PRIMARY KEY, v INT)")
    keys = pa.array([first, second, first], pa.string_view())
    with pytest.raises(OutputError, match="use one spelling"):
        staging(key="k", deleted="gone").write(k=keys, v=[1, 2, 3], gone=[False, gone, False])
    staging(key="k", deleted="gone", rejected=tmp_path / "aside").commit()
    assert [row[1] for row in target.rows()] == [3]
    assert pq.read_table(tmp_path / "aside")["v"].to_pylist() == [2]


@on_all
def test_only_committed_rows_count_as_written(target, staging, tmp_path):
    staged = staging(key="k", rejected=tmp_path / "aside")
    staged.checkpoint(pa.record_batch({"k": [1, 1, None]}), pa.record_batch({"k": [2.0]}))
    applying = staged.committer()
    assert applying.step()
    assert applying.counts["written"] == 3


@on_all
def test_names_are_quoted(target, staging):
    names = ['k"; DROP TABLE t; --', "a.b `c` %s $1 ?", "SELECT", "o'é\\"]
    staging = staging(key=names[0], version=names[1], deleted=names[2])
    for gone in ([False, False], [True, False]):
        staging.write(dict(zip(names, [[1, 2], [1, 1], gone, [str(gone)] * 2], strict=True)))
    assert target.rows() == [(2, 1, "[True, False]")]


@on_all
@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ({"k": [1, 7, 2], "v": [1, None, 2]}, "rejects the row with k=7: .*(null|NULL)"),
        ({"k": [1, 7], "v": [1, 40_000]}, "rejects the row with k=7: .*(CHECK|check|40000)"),
        ({"k": [1, None], "v": [1, 2]}, "k=None: column 'k' is null"),
        ({"k": [1.0, float("nan")], "v": [1, 2]}, "k=nan: column 'k' is null or NaN"),
    ],
)
def test_a_rejected_row_fails_the_whole_commit(target, staging, columns, message):
    target.create_strict()
    with pytest.raises(OutputError, match=f"{message}.*rejected=FOLDER"):
        staging(key="k").write(columns)
    assert target.rows() == []


@on_all
@pytest.mark.parametrize("seed", range(2))
def test_rejected_rows_are_set_aside_as_if_the_stream_lacked_them(
    target, staging, tmp_path, caplog, seed
):
    rng = random.Random(seed)
    target.create_strict()
    rows = [
        {"k": rng.choice([None, *range(15)]), "v": rng.choice([n, n, n, None, 40_000 + n])}
        for n in range(60)
    ]
    rows += [{"k": 3, "v": None, "gone": True}]
    valid = [row for row in rows if row["k"] is not None and (row["v"] or 0) < 40_000]
    valid = [row for row in valid if row["v"] is not None or row.get("gone")]
    schema = pa.schema({"k": pa.int64(), "v": pa.int64(), "gone": pa.bool_()})
    with pytest.raises(OutputError, match="rejects the row"):
        staging(key="k", deleted="gone").write(pa.RecordBatch.from_pylist(rows, schema))

    staging(key="k", deleted="gone", rejected=tmp_path / "rejected").commit()

    expected = {row["k"]: row["v"] for row in valid}
    del expected[3]
    assert dict(target.rows()) == expected
    aside = pq.read_table(tmp_path / "rejected").to_pylist()
    assert all(row.pop("_error") and not row.pop("gone") for row in aside)
    for number, row in enumerate(rows):
        is_replaced = any(later["k"] == row["k"] and later in valid for later in rows[number + 1 :])
        assert row not in aside if row in valid else row in aside or is_replaced
    assert f"set {len(aside)} rows aside" in caplog.text


@on_all
def test_a_commit_fails_if_its_rejected_rows_cannot_be_kept(target, staging, tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(OutputError, match="cannot write rejected rows"):
        staging(key="k", rejected=tmp_path / "file").write(k=[1, None])
    assert target.rows() == []


@on_all
@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ({"typo": [1]}, "has no column 'typo'"),
        ({"k": None}, "has no column 'k'"),
        ({"k": [[1]]}, "cast it to a key that is not nested"),
        ({"v": ["10"]}, "cast it to a number, a date or a timestamp"),
        ({"gone": [1]}, "cast it to a boolean"),
    ],
)
def test_unsuitable_columns_are_refused_before_a_checkpoint(target, staging, columns, message):
    target.create_strict()
    columns = {"k": [1], "v": [1], "gone": [False]} | columns
    batch = pa.record_batch({name: values for name, values in columns.items() if values})
    with pytest.raises(LaminarError, match=message):
        staging(key="k", version="v", deleted="gone").prepare([batch])


@on_all
def test_no_table_is_created_with_a_column_without_a_type(staging):
    with pytest.raises(OutputError, match="'v' has only nulls"):
        staging(key="k").write(k=[1], v=[None])


@on_all
def test_a_table_that_is_replaced_during_a_run_fails_the_job(target, staging):
    staging = staging(key="k")
    staging.write(k=[1])
    target.drop()
    with pytest.raises(OutputError, match=r"commit 0 instead of 2|log"):
        staging.write(k=[2])


@pytest.mark.parametrize("sink", [flow.delta, lambda path, **it: flow.database(path, "t", **it)])
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"version": "v"}, "pass key too"),
        ({"key": []}, "at least one key"),
        ({"key": 1}, "key must be text or a list"),
        ({"key": "k", "deleted": "k"}, "must name different columns"),
        ({"key": "k", "rejected": flow.parquet("out")}, "rejected must be text or a path"),
    ],
)
def test_wrong_arguments_are_refused(sink, options, message):
    with pytest.raises(ConfigError, match=message):
        sink("table", **options)


@on_all
def test_a_rejected_row_does_not_bring_a_deleted_key_back(target, staging, tmp_path):
    target.create_strict()
    staging = staging(key="k", version="v", deleted="gone", rejected=tmp_path / "aside")
    staging.write(k=[1, 2, 1], v=[7, 40_000, 5], gone=[True, False, False])
    assert target.rows() == []


@on_all
@pytest.mark.parametrize(
    "values",
    [
        pa.array([1735689600 * 10**9, 0], pa.timestamp("us", "UTC")),
        pa.array([-(2**31), 0], pa.date32()),
        pa.array([b"\xff", b""]).view(pa.string()),
    ],
    ids=["timestamp", "date", "text"],
)
def test_a_value_without_a_text_is_set_aside(target, staging, tmp_path, values):
    staging(key="k", rejected=tmp_path / "aside").write(k=[1, 2], v=values, _error=["own", "own"])
    assert [row[0] for row in target.rows()] == [2]
    aside = pq.read_table(tmp_path / "aside", columns=["k", "_error", "_error_"])
    assert (aside["k"].to_pylist(), aside["_error"].to_pylist()) == ([1], ["own"])


@on_all
def test_waiting_rows_that_lack_a_new_version_column_are_explained(staging):
    staging(key="k").checkpoint(pa.record_batch({"k": [1]}))
    with pytest.raises(
        OutputError, match="lack the column 'v': run the job with the sink's earlier"
    ):
        staging(key="k", version="v").commit()
