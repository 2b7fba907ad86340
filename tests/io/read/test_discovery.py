import glob
import json
import os
import random
from urllib.parse import quote

import deltalake
import pyarrow as pa
import pytest

from laminar.errors import InputError
from laminar.io.read.discovery import find_sources
from laminar.io.read.plan import Rules
from laminar.io.read.sources import Kinds


def matching(pattern):
    try:
        return [file.name for file in find_sources([pattern])]
    except InputError as error:
        if "no input files found" not in str(error):
            raise
        return []


@pytest.fixture
def tree(tmp_path, monkeypatch):
    for name in ["a/x.csv", "a/b/y.csv", "a/b/.z.csv", ".h/x.csv", "c d/[1].csv"]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("")
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    "pattern",
    [
        "*/*.csv",
        "a/*/y.csv",
        "**/*.csv",
        "a/**/y.csv",
        ".h/*.csv",
        ".*/*.csv",
        "a/b/.*",
        "[_a]/x.csv",
        "c d/[[]1].csv",
        "?/x.csv",
        "none/*.csv",
        "a/x.csv/*",
        "a/*/../x.csv",
    ],
)
def test_globs_match_like_the_standard_library(tree, pattern):
    for given in (pattern, str(tree / pattern)):
        assert sorted(matching(given)) == sorted(set(glob.glob(given, recursive=True)))


def test_symlink_cycles_are_not_followed(tree):
    (tree / "a" / "again").symlink_to(tree)
    (tree / "a" / "other").symlink_to(tree / "c d")
    assert matching("a/**/*.csv") == matching("a") == ["a/x.csv", "a/b/y.csv", "a/other/[1].csv"]
    assert os.path.exists("a/again/a/x.csv")


@pytest.mark.parametrize("scheme", ["", "file://"])
@pytest.mark.parametrize("pattern", ["", "/", "/*", "/*/*.csv", "/**", "/**/*.csv"])
def test_folders_globs_and_uris_hide_and_order_alike(tmp_path, scheme, pattern):
    visible = ["_m=2/p9.csv", "_m=2/p10.csv", "_m=10/p1.csv"]
    for name in [*visible, "_tmp/x.csv", ".m=3/x.csv", "_m=2/_x.csv", "_m=2/x.csv._COPYING_"]:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    for rules, names in ((Rules.CURRENT, visible), (Rules.RELEASE_0_1, sorted(visible))):
        found = find_sources([f"{scheme}{tmp_path}{pattern}"], Kinds("csv"), rules=rules)
        assert [file.name for file in found] == [f"{scheme}{tmp_path}/{name}" for name in names]


def write(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("id\n1\n")


def found_in(root, given, kinds=None, **options):
    files = find_sources([str(root / given)], kinds, **options)
    return {os.path.relpath(file.name, root) for file in files}


@pytest.mark.parametrize("given", ["", "*", "**/*"])
@pytest.mark.parametrize(
    "name",
    [
        "b.json",
        "b.csv.xz",
        "b.xlsx",
        "b.zip",
        "b.ORC",
        "b.avro",
        "b.txt",
        "000000_0",
        "b.csv.1",
        "license_plates.json",
    ],
)
def test_a_file_that_may_have_rows_is_refused(tmp_path, name, given):
    write(tmp_path, "a.csv", f"d/{name}")
    with pytest.raises(InputError, match=f"{name}: unknown file format .*`input_format`.*a glob"):
        found_in(tmp_path, given)
    assert found_in(tmp_path, given, Kinds("csv")) == {"a.csv", f"d/{name}"}
    assert found_in(tmp_path, given, rules=Rules.RELEASE_0_4) == {"a.csv"}


@pytest.mark.parametrize("input_format", [None, "csv"])
def test_documents_markers_and_checksums_are_no_rows(tmp_path, input_format):
    data = {"a.csv", "B.CSV", "readme.csv"}
    write(tmp_path, *data, "README", "README.txt", "x.md", "a.csv.md5", "SHA256SUMS", "a.done")
    assert found_in(tmp_path, "", Kinds(input_format)) == data


def test_empty_and_unfinished_files_are_no_rows(tmp_path):
    write(tmp_path, "a.csv", "b.csv.part", "c.tmp")
    (tmp_path / "trigger").touch()
    assert found_in(tmp_path, "") == {"a.csv"}


@pytest.mark.parametrize("names", [("a.csv", "a.csv.gz"), ("a.jsonl.zst", "a.jsonl.bz2")])
def test_a_file_beside_its_compressed_copy_is_refused(tmp_path, names):
    write(tmp_path, *names)
    with pytest.raises(InputError, match="may have the same rows"):
        found_in(tmp_path, "")


@pytest.mark.parametrize("given", ["t", "", "t/2026", "t/*/*.csv", "t/2026/a.csv"])
def test_any_path_into_a_hudi_table_is_refused(tmp_path, given):
    write(tmp_path, "t/.hoodie/hoodie.properties", "t/2026/a.csv")
    with pytest.raises(InputError, match=r"\.hoodie belongs to a Hudi table"):
        found_in(tmp_path, given)


def test_a_file_that_the_log_of_a_spark_sink_has_deleted_is_not_read(tmp_path):
    write(tmp_path, "t/a.csv", "t/b.csv")
    (log := tmp_path / "t/_spark_metadata").mkdir()
    (log / "0").write_text('v1\n{"path": "/t/a.csv"}\n{"path": "/t/b.csv"}')
    (log / "1").write_text('v1\n{"path": "/t/a.csv", "action": "delete"}')
    assert found_in(tmp_path, "t") == {"t/b.csv"}
    with pytest.raises(InputError, match=r"only the files that .*_spark_metadata lists"):
        found_in(tmp_path, "t/a.csv")


def test_a_glob_without_an_extension_finds_no_stray_file_in_a_table(tmp_path):
    deltalake.write_deltalake(tmp_path / "t", pa.table({"x": [1]}))
    write(tmp_path, "t/export.csv")
    assert found_in(tmp_path, "t/*") == found_in(tmp_path, "t")
    assert found_in(tmp_path, "t/*.csv") == {"t/export.csv"}


@pytest.mark.parametrize("seed", range(5))
def test_only_the_files_in_the_log_of_a_spark_sink_are_read(tmp_path, seed):
    rng, committed = random.Random(seed), []
    folders = ["t/p=a%3Ab", "t/p=c d"]
    (log := tmp_path / "t/_spark_metadata").mkdir(parents=True)
    for batch in range(rng.randint(1, 12)):
        names = [f"{folder}/part-{batch}-{n}.csv" for folder in folders for n in range(3)]
        write(tmp_path, *names)
        added = [rng.choice(names[:3]), rng.choice(names[3:])]
        committed += added
        if is_compact := batch % 5 == 4:
            added = committed = committed[2:]  # the oldest have expired
        lines = [json.dumps({"path": f"s3a://old/{quote(name, '/=')}"}) for name in added]
        (log / f"{batch}{'.compact' * is_compact}").write_text("\n".join(["v1", *lines]))
    (log / ".12.tmp").write_text("v1\n{")
    for given in ("", "t", "t/*/*.csv"):
        assert found_in(tmp_path, given) == set(committed)
    assert found_in(tmp_path, folders[1]) == {name for name in committed if folders[1] in name}
