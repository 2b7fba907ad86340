import dataclasses
import os
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.batch.planner.input_schema import ExistingOutput, resolve_schema
from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.splits import SPLIT_BYTES_MAX, SPLITS_TOGETHER, build_plan, make_splits
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, InputError, OutputError, UnsupportedKeyError
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import MIB
from laminar.io.read.file_facts import FileFacts, Piece
from laminar.io.read.plan import SPLITS_PER_READER
from laminar.io.read.sources import SourceFile

SCHEMA = pa.schema([("id", pa.int64()), ("text", pa.string())])


def divide(job, files):
    request = PlanRequest(job)
    return build_plan(request, resolve_schema(request, files, ExistingOutput()), ExistingOutput())


def facts(sizes, name="a.parquet", schema=SCHEMA, low=()):
    pieces = tuple(Piece(i, size // 10 + 1, size) for i, size in enumerate(sizes))
    source = SourceFile(name, "parquet", sum(sizes))
    return FileFacts(source, schema, pieces, 40.0, frozenset(low))


def spec(*inputs, **changes):
    given = {"inputs": inputs or ("a",), "by": ("id",), "out": Path("out"), "workers": 2}
    return JobSpec(**{**given, **changes})


@given(
    st.lists(st.lists(st.integers(1, 1 << 27), max_size=30), min_size=1, max_size=5),
    st.integers(1, 16),
)
def test_splits_hold_every_piece_once_in_order(files, workers):
    given_facts = [facts(sizes, f"{i}.parquet") for i, sizes in enumerate(files)]
    splits = list(make_splits(given_facts, workers))
    pieces = [(split.source, piece) for split in splits for piece in split.pieces]
    assert pieces == [(f.source.name, p.index) for f in given_facts for p in f.pieces]
    total = sum(split.size_bytes for split in splits)
    most = max(SPLIT_BYTES_MAX, total // (workers * SPLITS_PER_READER * SPLITS_TOGETHER))
    for split in splits:
        assert split.size_bytes <= most or len(split.pieces) == 1
    assert sum(split.rows for split in splits) == sum(
        piece.rows for fact in given_facts for piece in fact.pieces
    )


def test_the_plan_of_a_large_input_stays_small():
    """The driver holds all splits: 100 TB in pieces of 64 MiB would be 1.6 million."""
    files = [facts([128 << 20] * 80, f"{i}.parquet") for i in range(100)]
    assert len(list(make_splits(files, 4))) <= 4 * SPLITS_PER_READER * SPLITS_TOGETHER * 2


def test_one_big_file_occupies_all_workers():
    assert len(list(make_splits([facts([1 << 20] * 48)], 4))) >= 4 * 8


def test_the_plan_totals_files_rows_and_bytes():
    plan = divide(spec(), [facts([100, 200], "a.parquet"), facts([300], "b.parquet")])
    assert (plan.files, plan.rows, plan.size_bytes) == (2, 11 + 21 + 31, 600)
    assert plan.notes == ()


def test_a_run_too_large_to_checkpoint_gets_a_note():
    gib = 1 << 30
    large = spec(workers=1000, partitions=4001, memory_limit_bytes=8 * gib)
    assert "cannot be resumed" in divide(large, [facts([100])]).notes[0]


def test_only_non_key_columns_of_low_cardinality_in_all_files_are_dictionaries():
    files = [facts([1], "a", low={"text", "id"}), facts([1], "b", low={"text"})]
    assert divide(spec(), files).layout.dictionary_columns == ("text",)
    assert divide(spec(by=("text",)), files).layout.dictionary_columns == ()
    assert divide(spec(), [*files, facts([1], "c")]).layout.dictionary_columns == ()


def test_invalid_keys_and_conflicting_schemas_are_refused():
    with pytest.raises(InputError, match="no column 'nope'"):
        divide(spec(by=("nope",)), [facts([1])])
    with pytest.raises(InputError, match="different schemas"):
        divide(spec(), [facts([1], "a"), facts([1], "b", pa.schema([("id", pa.date32())]))])
    keyed_by_map = pa.schema([("id", pa.map_(pa.string(), pa.string()))])
    with pytest.raises(UnsupportedKeyError, match="id"):
        divide(spec(), [facts([1], schema=keyed_by_map)])


def test_input_and_output_must_not_overlap(orders, write, tmp_path):
    write(orders, tmp_path / "in" / "x.parquet")
    for inputs, out in [
        ("in", "in"),
        ("in", "in/out"),
        ("in/x.parquet", "in"),
        ("in", "."),
    ]:
        with pytest.raises(OutputError, match="the output folder"):
            make_plan(spec(str(tmp_path / inputs), out=tmp_path / out, overwrite=True))
        with pytest.raises(OutputError, match="the output folder"):
            make_plan(spec(f"file://{tmp_path / inputs}", out=tmp_path / out, overwrite=True))
    make_plan(spec(str(tmp_path / "in"), out=tmp_path / "in2"))
    link = tmp_path / "link"
    os.symlink(tmp_path / "in", link)
    with pytest.raises(OutputError, match="the output folder"):
        make_plan(spec(str(tmp_path / "in"), out=link / "out"))


@pytest.mark.slow
def test_a_page_or_batch_above_the_memory_limit_is_refused_before_the_run(tmp_path):
    """A page and a compressed batch can only be read whole."""
    text = pa.table({"id": range(96), "text": [f"{i:05}" * 200_000 for i in range(96)]})
    pq.write_table(text, tmp_path / "a.parquet")
    options = pa.ipc.IpcWriteOptions(compression="zstd")
    with pa.ipc.new_file(tmp_path / "a.arrow", text.schema, options=options) as writer:
        writer.write_table(text)
    out = tmp_path / "out"
    for name, unit, least in (
        ("a.parquet", "a page of column 'text' takes 275 MiB", 275),
        ("a.arrow", "a compressed record batch takes 92 MiB", 92),
    ):
        small = spec(str(tmp_path / name), out=out, memory_limit_bytes=(least - 1) * MIB)
        with pytest.raises(
            InputError, match=f"{name}: {unit}.*`memory_limit_bytes` {least}MiB or more"
        ):
            make_plan(small)
        make_plan(dataclasses.replace(small, memory_limit_bytes=least * MIB))


def test_a_condition_that_does_not_fit_inferred_types_names_them(tmp_path):
    (tmp_path / "a.csv").write_text("id,amount\n1,7\n2,007\n")
    given = {"inputs": (str(tmp_path / "a.csv"),), "by": ("id",), "out": tmp_path / "out"}
    with pytest.raises(ConfigError, match=r"'amount' is text.*`CsvOptions.types`"):
        make_plan(JobSpec(**given, reading=InputOptions(where="amount > 2")))
