"""What is particular to the Delta sink with a key."""

from datetime import UTC, date, datetime

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import ConfigError, OutputError
from laminar.io.commit.delta.merge import Merge
from tests.flow.staging.targets import on

pytestmark = on("delta")


def before_the_next_merge(monkeypatch, interfere):
    """The sink has loaded the table, and another writer commits."""
    execute, merges = Merge.execute, []

    def execute_later(*arguments):
        merges.append(arguments)
        if len(merges) == 1:
            interfere()
        execute(*arguments)

    monkeypatch.setattr(Merge, "execute", execute_later)
    return merges


@pytest.mark.parametrize(
    "key",
    [int, lambda n: f"o'{n:03}", date.fromordinal, lambda n: datetime.fromtimestamp(n, UTC)],
)
@pytest.mark.slow
def test_one_merge_reads_only_the_files_within_the_bounds_of_its_keys(target, staging, key):
    staging, offset = staging(key="k"), 730_000 if key == date.fromordinal else 0
    for start in (100, 200, 300):
        staging.write(k=[key(offset + start), key(offset + start + 9)], v=[0, 0])
    version = target.table().version()
    for value in (1, 2):
        staging.checkpoint(pa.record_batch({"k": [key(offset + 209)], "v": [value]}))
    staging.commit()
    (commit,) = target.table().history(1)
    assert (commit["operation"], commit["version"]) == ("MERGE", version + 1)
    assert commit["operationMetrics"]["num_target_files_scanned"] == 1
    assert target.table().transaction_version("laminar.0123456789abcdef") == staging.id
    assert sorted(value for _, value in target.rows()) == [0] * 5 + [2]


@pytest.mark.parametrize(
    ("other", "expected", "attempts"),
    [
        ("append", [(1, 9), (2, 0), (3, 9), (50, 0)], 1),
        ("insert", [(1, 9), (2, 0), (3, 9)], 2),
        ("compact", [(1, 9), (2, 0), (3, 9)], 2),
        ("delete", [(1, 9), (3, 9)], 2),
    ],
)
def test_a_merge_survives_other_writers(target, staging, monkeypatch, other, expected, attempts):
    staging = staging(key="k")
    staging.write(k=[1], v=[0])
    staging.write(k=[2], v=[0])

    def append(key):
        deltalake.write_deltalake(target.path, pa.table({"k": [key], "v": [0]}), mode="append")

    writers = {
        "append": lambda: append(50),
        "insert": lambda: append(3),
        "compact": target.table().optimize.compact,
        "delete": lambda: target.table().delete("k <= 2"),
    }
    merges = before_the_next_merge(monkeypatch, writers[other])
    staging.write(k=[1, 3], v=[9, 9])
    assert (target.rows(), len(merges)) == (expected, attempts)


@pytest.mark.parametrize("gone", [False, True])
def test_a_merge_that_its_successor_has_overtaken_is_not_committed(
    target, staging, monkeypatch, gone
):
    staging = staging(key="k", deleted="gone")
    staging.checkpoint(pa.record_batch({"k": [1], "gone": [gone]}))

    def overtake():
        successor = type(staging)(target.sink(key="k", deleted="gone"), None, staging.store)
        successor.id = staging.id
        successor.commit()
        successor.write(k=[1, 2], gone=[True, False])

    before_the_next_merge(monkeypatch, overtake)
    with pytest.raises(OutputError, match="commit 3 instead of 0"):
        staging.commit()
    assert target.rows() == [(2,)]
    assert target.table().transaction_version("laminar.0123456789abcdef") == 3


def test_a_row_moves_between_derived_partitions(target, staging):
    staging = staging(key="k", partition_by="date(ts) as day", deleted="gone", compression="zstd")
    monday, tuesday = map(datetime.fromisoformat, ["2026-01-12 09:00", "2026-01-13 09:00"])
    staging.write(k=[1, 2], ts=[monday, monday], gone=[False, False])
    staging.write(k=[1, 2], ts=[tuesday, None], gone=[False, True])
    assert target.rows() == [(1, tuesday, tuesday.date())]
    (file,) = target.table().file_uris()
    assert pq.read_metadata(file).row_group(0).column(0).compression == "ZSTD"


@pytest.mark.parametrize("compression", ["snappy", "lz4", "gzip", "brotli", "none"])
def test_nested_and_narrow_values_get_the_types_of_the_table(target, staging, compression):
    columns = {
        "k": pa.array([1, 2], pa.uint8()),
        "list": pa.array([[1, 2], None], pa.list_(pa.int8(), 2)),
        "struct": pa.array(
            [{"a": "x", "b": [None]}, None],
            pa.struct({"a": pa.large_string(), "b": pa.list_(pa.int8())}),
        ),
        "map": pa.array([[("a", 1.5)], []], pa.map_(pa.string(), pa.float32())),
    }
    staging = staging(key="k", deleted="gone", compression=compression)
    for gone in (False, True):
        staging.write(**columns, gone=[False, gone])
    assert target.rows() == [(1, [1, 2], {"a": "x", "b": [None]}, [("a", 1.5)])]


@pytest.mark.parametrize("options", [{"file_age_s": 1, "key": "k"}, {"rejected": "aside"}])
def test_options_of_the_other_mode_are_refused(target, options):
    with pytest.raises(ConfigError, match="only with"):
        flow.delta(target.path, **options)


@pytest.mark.parametrize("value", ["", "東" * 30])
def test_a_key_that_cannot_be_a_partition_is_rejected(staging, value):
    with pytest.raises(OutputError, match="rejects the row with p="):
        staging(key="p", partition_by="p").write(p=["a", value], v=[1, 2])


def test_an_empty_partition_value_is_rejected(target, staging):
    staging = staging(key="k", partition_by="p")
    staging.write(k=[1], p=pa.nulls(1, pa.string()))
    with pytest.raises(OutputError, match=r"k=2: .*empty partition value as null"):
        staging.write(k=[2], p=[""])
    assert target.rows() == [(1, None)]


def test_an_append_only_table_is_refused(target, staging):
    options = {"delta.appendOnly": "true"}
    deltalake.write_deltalake(target.path, pa.table({"k": [1]}), configuration=options)
    with pytest.raises(OutputError, match="is append-only"):
        staging(key="k")
