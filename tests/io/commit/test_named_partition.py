"""Invariant: a job that names its partition replaces exactly that one, with or without rows."""

import random
from datetime import UTC, date, datetime

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.cli.main import main
from laminar.errors import ConfigError, OutputError
from tests.iceberg_catalog import catalog
from tests.io.commit.test_replacement import VALUES, edit_adds
from tests.seeds import seeds

__all__ = ["catalog"]

KINDS = ["folder", "delta", "iceberg"]
DAYS = pa.table({"id": [1, 2, 3], "a": [1, 2, 2], "b": ["x", "x", "y"]})


class Lake:
    """A target that is partitioned by ``a`` and ``b``. No job into a table passes ``out``."""

    def __init__(self, kind, rows, tmp_path, catalog):
        self._kind, self._path = kind, tmp_path / "lake"
        if kind == "folder":
            self.options = {"out": self._path, "partition_by": ["a", "b"]}
            laminar.run_shuffle(rows, by="id", partitions=1, workers=1, **self.options)
        elif kind == "delta":
            deltalake.write_deltalake(self._path, rows, partition_by=["a", "b"])
            self.options = {"table": f"delta:{self._path}"}
        else:
            self._table = catalog.create_table("shop.t", rows.schema)
            self._table.update_spec().add_identity("a").add_identity("b").commit()
            self._table.append(rows)
            self.options = {"table": "iceberg:lake.shop.t"}

    def replace(self, rows, partition):
        options = {"by": "id", "partitions": 1, "workers": 1, **self.options}
        return laminar.run_shuffle(rows, replace_partitions=partition, **options)

    @property
    def ids(self):
        if self._kind == "folder":
            tables = [pq.ParquetFile(path).read() for path in self._path.rglob("*.parquet")]
        elif self._kind == "delta":
            tables = [pa.table(deltalake.DeltaTable(self._path).scan())]
        else:
            tables = [self._table.refresh().scan().to_arrow()]
        return sorted(number for table in tables for number in table["id"].to_pylist())


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@seeds(1, 7)
def test_exactly_the_named_partition_is_replaced(kind, seed, tmp_path, catalog):
    rng, types = random.Random(seed), list(VALUES)
    schema = pa.schema({"id": pa.int64(), "a": types[(seed + 1) % 7], "b": rng.choice(types)})

    def generated(number):
        values = {name: rng.choice([None, *VALUES[schema.field(name).type]]) for name in "ab"}
        return {"id": number, **values}

    model = list(map(generated, range(20)))
    lake = Lake(kind, pa.Table.from_pylist(model, schema), tmp_path, catalog)
    for run, count in enumerate([0, 3, 0], 1):
        example = rng.choice(model)
        partition = {name: example[name] for name in rng.choice(["a", "b", "ba"])}
        new = [generated(100 * run + number) | partition for number in range(count)]
        kept = [row for row in model if row | partition != row]
        summary = lake.replace(pa.Table.from_pylist(new, schema), partition)
        assert summary.rows_removed == len(model) - len(kept)
        model = kept + new
        assert lake.ids == [row["id"] for row in model]


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_query_or_function_without_rows_empties_its_partition(kind, tmp_path, catalog):
    lake = Lake(kind, DAYS, tmp_path, catalog)
    with laminar.Context({"t": DAYS}, workers=1) as context:
        for query, partition, message in [
            ("select * from t", {"a": 1}, "also has rows for a.*=2"),
            ("select * from t where false", {"a": "one"}, "a=one: .*int64"),
            ("select * from t", {"id": 1}, "by 'id': .* are a, b"),
        ]:
            with pytest.raises((ConfigError, OutputError), match=message):
                context.sql(query, replace_partitions=partition, **lake.options)
        assert lake.ids == [1, 2, 3]
        context.sql("select * from t where id > 9", replace_partitions={"a": "01"}, **lake.options)
        assert lake.ids == [2, 3]
        options = {"replace_partitions": {"b": "y"}, **lake.options}
        context.map_partitions(lambda t: None, by="id", **options)
        assert lake.ids == [2]


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize(
    ("transform", "value", "left"),
    [
        ("day", date(2026, 3, 1), [3, 4]),
        ("month", "2026-03", [4]),
        ("hour", "2026-03-01-23", [1, 3, 4]),
    ],
)
def test_a_time_partition_of_iceberg_is_named_as_it_is_displayed(catalog, transform, value, left):
    times = [(3, 1, 0), (3, 1, 23), (3, 2, 0), (4, 1, 0)]
    rows = pa.table({"id": [1, 2, 3, 4], "ts": [datetime(2026, *at, tzinfo=UTC) for at in times]})
    table = catalog.create_table("shop.t", rows.schema)
    table.update_spec().add_field("ts", transform, "period").commit()
    options = {"table": "iceberg:lake.shop.t", "partitions": 1, "workers": 1}
    laminar.run_shuffle(rows, **options)
    with pytest.raises(OutputError, match="pass the value as YYYY-MM"):
        laminar.run_shuffle(rows[:0], replace_partitions={"period": "2026"}, **options)
    laminar.run_shuffle(rows[1:2], replace_partitions={"period": value}, **options)
    assert sorted(table.refresh().scan().to_arrow()["id"].to_pylist()) == sorted([2, *left])


@pytest.mark.parametrize("value", [{}, {"a": [1, 2]}, {"a": 1.5}, "a=1", ["a"], 2026, "2026-03-01"])
def test_anything_but_one_partition_is_refused(tmp_path, value):
    with pytest.raises(ConfigError, match="one value per column"):
        laminar.run_shuffle(DAYS, out=tmp_path, partition_by="a", replace_partitions=value)


@pytest.mark.slow
def test_a_partition_with_deletion_vectors_and_a_null_below_it_is_replaced(tmp_path):
    lake = Lake("delta", DAYS.set_column(2, "b", pa.array(["x", "x", None])), tmp_path, None)

    def add_vector(add):
        if add["partitionValues"]["a"] == "2":
            vector = {"storageType": "u", "pathOrInlineDv": "ab^-aqEH.-t@S}K{vb[*k^", "offset": 4}
            add["deletionVector"] = {**vector, "sizeInBytes": 40, "cardinality": 1}

    features = {"readerFeatures": ["deletionVectors"], "writerFeatures": ["deletionVectors"]}
    edit_adds(tmp_path / "lake", add_vector, minReaderVersion=3, minWriterVersion=7, **features)
    lake.replace(DAYS[:0], {"a": 2})
    assert lake.ids == [1]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["delta", "iceberg"])
def test_a_compaction_that_reads_a_part_of_a_tables_partition_is_refused(kind, tmp_path, catalog):
    lake = Lake(kind, DAYS, tmp_path, catalog)
    [folder] = tmp_path.rglob("a=2/b=x")
    with pytest.raises(laminar.LaminarError, match=r"b=y.*does not read|only its catalog knows"):
        lake.replace(folder, {"a": 2})
    assert lake.ids == [1, 2, 3]


@pytest.mark.slow
def test_empty_text_does_not_become_the_null_partition_of_delta(tmp_path):
    lake = Lake("delta", DAYS, tmp_path, None)
    with pytest.raises(laminar.OutputError, match="'b' has empty text"):
        lake.replace(pa.table({"id": [4], "a": [1], "b": [""]}), True)
    assert lake.ids == [1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("partition", [True, {"a": "02"}])
def test_a_partition_does_not_get_a_second_spelling(tmp_path, partition):
    lake = Lake("folder", DAYS, tmp_path, None)
    with pytest.raises(OutputError, match="has it as a=2, of type int64"):
        lake.replace(pa.table({"id": [4], "a": ["02"], "b": ["x"]}), partition)
    assert lake.ids == [1, 2, 3]


@pytest.mark.slow
def test_a_job_may_read_a_part_of_a_partition_that_it_keeps(tmp_path):
    lake = Lake("folder", DAYS, tmp_path, None)
    query, inputs = (
        "select id + 10 as id, 7 as a, 'x' as b from t",
        {"t": tmp_path / "lake/a=2/b=x"},
    )
    laminar.sql(query, inputs, replace_partitions={"a": 7}, workers=1, **lake.options)
    assert lake.ids == [1, 2, 3, 12]


@pytest.mark.slow
def test_a_type_that_parquet_changes_fits_the_files_of_an_earlier_run(tmp_path):
    rows = DAYS.append_column("at", pa.array([1, 2, 3], pa.timestamp("s")))
    lake = Lake("folder", rows, tmp_path, None)
    lake.replace(rows[1:2], {"a": 2})
    assert pq.read_table(tmp_path / "lake")["at"].cast("int64").to_pylist() == [1000, 2000]


def test_an_empty_text_does_not_name_the_null_partition_of_delta(tmp_path):
    with pytest.raises(ConfigError, match="pass None"):
        Lake("delta", DAYS, tmp_path, None).replace(DAYS[:0], {"b": ""})


@pytest.mark.slow
def test_a_compaction_must_read_the_whole_named_partition(tmp_path):
    lake = Lake("folder", DAYS, tmp_path, None)
    with pytest.raises(OutputError, match=r"would delete .*a=2/b=y"):
        lake.replace(tmp_path / "lake/a=2/b=x", {"a": 2})
    lake.replace(tmp_path / "lake/a=2", {"a": 2})
    assert lake.ids == [1, 2, 3]


@pytest.mark.slow
def test_each_command_repeats_without_out(tmp_path, catalog):
    lake, source = Lake("delta", DAYS, tmp_path, catalog), tmp_path / "new.parquet"
    common = [f"--table={lake.options['table']}", "--replace-only=a=2", "--workers=1", "--quiet"]
    commands = {
        4: ["shuffle", str(source), "--resume-name=mon"],
        5: ["sql", "select * from t", f"--input=t={source}"],
        6: ["map", "--sql=from t", f"--input=t={source}", "--by=t=id", "--resume"],
    }
    for number, command in commands.items():
        pq.write_table(pa.table({"id": [number], "a": [2], "b": ["z"]}), source)
        assert main([*command, *common]) == 0
        assert lake.ids == [1, number]
