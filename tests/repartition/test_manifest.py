import dataclasses
from pathlib import Path

import pytest

from laminar.batch.output.resume_checks import OPTIONS
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.errors import OutputError
from laminar.io.read.access.input_file import fingerprint
from laminar.io.read.plan import Layout, Plan, Rules, Split
from laminar.io.target import File
from laminar.io.write.part_files import FolderFiles
from laminar.repartition.manifest import Manifest
from laminar.repartition.scheduler import Received

SPEC = JobSpec(inputs=("in",), by=("x", "y"), out=Path("out"), workers=2)
SPLITS = tuple(Split(f"{name}.parquet", "parquet", (0,), 10, 100, name) for name in "abc")
PLAN = Plan(Layout("schema", (), 12.5), SPLITS, 3, 30, 300, ())
FILES = (File("part-00001-12ab.parquet", 1, 17, 1_000, "print"),)
RECEIVED = (Received(bytearray([1, 0, 1]), {1: {0: 7, 14: 3}}), Received(bytearray(3)))
SAMPLE = Manifest.of(PlanRequest(SPEC, True, Path("left"), FILES), PLAN, RECEIVED, {0: 10, 2: 10})


def test_a_manifest_round_trips():
    assert Manifest.decode(SAMPLE.encode(), "left") == SAMPLE


@pytest.mark.parametrize("version", [2, 3, 4, 5, 6])
def test_stored_versions_are_read(version):
    stored = Manifest.decode(Path(__file__).with_name(f"manifest-v{version}").read_bytes(), "left")
    stored.check_options(SPEC)
    stored.check_plan(dataclasses.replace(PLAN, notes=("a reworded note",)))
    division = tuple((split.source, split.pieces, split.size_bytes) for split in PLAN.splits)
    rules = {2: Rules.RELEASE_0_1, 5: Rules.RELEASE_0_3, 6: Rules.RELEASE_0_4}.get(
        version, Rules.RELEASE_0_2
    )
    assert stored.request(SPEC, "left") == PlanRequest(
        SPEC, True, "left", FILES, "schema", division, rules, packed_for=2, is_resumed=True
    )
    assert (stored.received, stored.rows) == (RECEIVED, {0: 10, 2: 10})
    with pytest.raises(OutputError, match="`partitions` was 16 and is 4"):
        stored.check_options(dataclasses.replace(SPEC, partitions=4))


def test_every_option_and_file_field_has_an_identifier():
    def attributes(value, prefix):
        for field in dataclasses.fields(value):
            part = getattr(value, field.name)
            if dataclasses.is_dataclass(part):
                yield from attributes(part, f"{prefix}{field.name}.")
            else:
                yield prefix + field.name

    may_change = {"out", "memory_limit_bytes", "overwrite", "resume", "save_every_s", "compute"}
    may_change |= {"threads", "sizing", "writing.base_version"}
    may_change |= set(attributes(SPEC.process, "process."))
    assert (
        set(attributes(SPEC, "")) - {*OPTIONS.values(), "compression", "writing.derived"}
        == may_change
    )
    stored_keys = {"name", "partition", "rows", "size_bytes", "receipt"}
    assert stored_keys == {field.name for field in dataclasses.fields(File)}


@pytest.mark.parametrize("change", [lambda text: text[:-1], lambda text: text.replace(b"7", b"8")])
def test_a_damaged_manifest_is_refused(change):
    with pytest.raises(OutputError, match=r"left/\.laminar-manifest is damaged"):
        Manifest.decode(change(SAMPLE.encode()), "left")


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"partitions": 4}, "`partitions` was 16 and is 4"),
        ({"by": ("x",)}, "`by` was x,y and is x"),
        ({"compression": "zstd"}, "`compression` was snappy and is zstd"),
        ({"hash": "spark"}, "`hash` was laminar and is spark"),
        ({"workers": 3}, "`workers` was 2 and is 3"),
    ],
)
def test_changed_options_are_refused(change, reason):
    with pytest.raises(OutputError, match=reason):
        SAMPLE.check_options(dataclasses.replace(SPEC, **change))


def test_options_that_change_no_file_may_differ():
    SAMPLE.check_options(
        dataclasses.replace(SPEC, memory_limit_bytes=2 << 30, resume=True, compression="snappy")
    )


@pytest.mark.parametrize(
    ("splits", "reason"),
    [
        (SPLITS[:2], r"c\.parquet was removed from the inputs"),
        ((*SPLITS, dataclasses.replace(SPLITS[0], source="d")), "d was added to the inputs"),
        ((dataclasses.replace(SPLITS[0], fingerprint="b"), *SPLITS[1:]), "a.parquet has changed"),
        (SPLITS[::-1], "the input splits have changed"),
    ],
)
def test_changed_inputs_are_refused(splits, reason):
    SAMPLE.check_plan(PLAN)
    with pytest.raises(OutputError, match=reason):
        SAMPLE.check_plan(dataclasses.replace(PLAN, splits=splits))


def test_modified_or_missing_finished_files_are_lost(tmp_path):
    path = tmp_path / FILES[0].name
    path.write_text("some rows")
    files = [dataclasses.replace(FILES[0], receipt=fingerprint(str(path), Rules.RELEASE_0_3))]
    assert FolderFiles(tmp_path).lost(files) == []
    path.write_text("some rowz")
    assert FolderFiles(tmp_path).lost(files) == files
    path.unlink()
    assert FolderFiles(tmp_path).lost(files) == files
