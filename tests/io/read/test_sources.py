import os
import threading

import pytest

from laminar.errors import InputError
from laminar.io.read import listing
from laminar.io.read.discovery import find_sources
from laminar.io.read.sources import Kinds, is_uri, locate, reason, with_access_of
from laminar.storage.cloud import retries


@pytest.fixture
def tree(tmp_path):
    for name in [
        "data/b.parquet",
        "data/a.parquet",
        "data/day=2/c.parquet",
        "data/_temporary/x.parquet",
        "data/.hidden.parquet",
        "data/readme.txt",
        "data/d.csv.gz",
        "data/c.Tsv.zst",
        "data/cc.csv.bz2",
        "other/e.ARROW",
    ]:
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"12345")
    return tmp_path


def names(found, tree):
    return [os.path.relpath(file.name.removeprefix("file://"), tree) for file in found]


def test_a_folder_is_searched_in_order_without_hidden_files(tree):
    found = find_sources([str(tree / "data")])
    assert names(found, tree) == [
        "data/a.parquet",
        "data/b.parquet",
        "data/c.Tsv.zst",
        "data/cc.csv.bz2",
        "data/d.csv.gz",
        "data/day=2/c.parquet",
    ]
    assert [file.format for file in found] == ["parquet", "parquet", "csv", "csv", "csv", "parquet"]
    assert {file.size_bytes for file in found} == {5}


def test_a_file_that_is_named_must_have_a_format(tree):
    (tree / "data" / "export").write_text("id\n1\n")
    assert find_sources([str(tree / "data" / "export")], Kinds("csv"))[0].format == "csv"
    with pytest.raises(InputError, match=r"unknown file format .*: specify it with `input_format`"):
        find_sources([str(tree / "data" / "export")])


def test_globs_are_expanded(tree):
    assert names(find_sources([str(tree / "data" / "[ab].*")]), tree) == [
        "data/a.parquet",
        "data/b.parquet",
    ]
    assert names(find_sources([str(tree / "**" / "*.ARROW")]), tree) == ["other/e.ARROW"]


def test_a_file_named_like_a_glob_is_matched_literally(tree):
    (tree / "x[1].parquet").write_bytes(b"")
    assert len(find_sources([str(tree / "x[1].parquet")])) == 1


def test_a_named_pipe_is_refused_without_blocking(tree):
    os.mkfifo(tree / "data" / "pipe.csv")
    for given in (tree / "data" / "pipe.csv", tree / "data", f"file://{tree}/data/pipe.csv"):
        with pytest.raises(InputError, match=r"pipe\.csv.*(not a regular file|Not a directory)"):
            find_sources([str(given)])


def test_a_non_utf8_file_name_is_refused(tree):
    (tree / "data" / os.fsdecode(b"\xff.csv")).write_text("a\n1\n")
    for given in ("data", "data/*.csv"):
        with pytest.raises(InputError, match=r"xff\.csv.*the name is not UTF-8.*rename it"):
            find_sources([str(tree / given)])


def test_a_glob_fails_on_an_unreadable_folder(tree, monkeypatch):
    scandir = os.scandir

    def refuse(folder):
        if str(folder).endswith("day=2"):
            raise PermissionError(13, "Permission denied", str(folder))
        return scandir(folder)

    monkeypatch.setattr(os, "scandir", refuse)
    for pattern in ("data/*/*.parquet", "**/*.parquet", "data/day=2/*.parquet"):
        with pytest.raises(InputError, match="day=2: Permission denied"):
            find_sources([str(tree / pattern)])
    assert len(find_sources([str(tree / "data" / "*.parquet")])) == 2


def test_a_file_named_twice_is_read_once(tree):
    given = [str(tree / "data" / "a.parquet"), str(tree / "data" / "*.parquet")]
    assert names(find_sources(given), tree) == ["data/a.parquet", "data/b.parquet"]


def test_uris_are_expanded_like_local_paths(tree):
    assert is_uri("s3://bucket/x")
    assert not is_uri("C:/x")
    folder = f"file://{tree}/data"
    assert names(find_sources([folder]), tree) == names(find_sources([str(tree / "data")]), tree)
    assert names(find_sources([folder + "/*.parquet"]), tree) == [
        "data/a.parquet",
        "data/b.parquet",
    ]
    assert names(find_sources([folder + "/**/c.parquet"]), tree) == ["data/day=2/c.parquet"]
    assert names(find_sources([folder + "/a.parquet"]), tree) == ["data/a.parquet"]


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("{}/nothing.parquet", "No such file"),
        ("{}/data/readme.txt", "unknown file format"),
        ("{}/data/*.feather", "no input files found"),
        ("file://{}/nothing", "not found"),
        ("nonsense://{}/x.parquet", "invalid or unsupported URI"),
    ],
)
def test_a_missing_or_invalid_input_is_named_in_the_error(tree, given, message):
    given = given.format(tree)
    with pytest.raises(InputError) as refused:
        find_sources([given])
    assert message in str(refused.value)
    assert given in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.slow
def test_unresponsive_storage_times_out(monkeypatch):
    # A store that has answered in an earlier test of this process would be retried for minutes.
    monkeypatch.setattr(retries, "_services", {})
    released = threading.Event()

    class Unresponsive:
        def get_file_info(self, path):
            released.wait(20)

    monkeypatch.setattr(listing, "locate", lambda uri, **_: (Unresponsive(), uri))
    monkeypatch.setattr(listing, "FIRST_ANSWER_S", 0.01)
    monkeypatch.setattr(retries, "FIRST_PATIENCE_S", 0)
    with pytest.raises(InputError, match=r"s3://bucket/x\.csv: no response within 0\.01 s"):
        find_sources(["s3://bucket/x.csv"])
    released.set()


@pytest.mark.slow
def test_unreachable_storage_is_reported_with_the_cause(monkeypatch):
    """Google's library would retry for 15 minutes."""
    monkeypatch.setattr(listing, "FIRST_RETRIES_S", 1)
    given = "gs://anonymous@bucket/x.csv?scheme=http&endpoint_override=127.0.0.1:1"
    with pytest.raises(InputError, match=r"x\.csv.*Could not connect to server$"):
        find_sources([given])


def test_an_empty_folder_is_an_error(tmp_path):
    with pytest.raises(InputError, match="no input files found"):
        find_sources([str(tmp_path)])


def test_locate_gives_a_path_on_a_file_system(tree):
    filesystem, path = locate(str(tree / "data" / "a.parquet"))
    with filesystem.open_input_file(path) as file:
        assert file.read() == b"12345"


def test_reasons_are_one_line():
    assert reason(OSError(28, "No space left on device")) == "No space left on device"
    assert reason(ValueError("first\nsecond")) == "first"
    assert reason(ValueError()) == "ValueError"


ACCOUNT = "shop.dfs.core.windows.net"


@pytest.mark.parametrize(
    ("table", "name", "opened"),
    [
        ("s3://k:se/c?t@lake/t?region=r", "s3a://data/f", "s3a://k:se%2Fc%3Ft@data/f?region=r"),
        ("s3://lake/t?region=r", "s3://lake/a%3Fb", "s3://lake/a%3Fb?region=r"),
        ("s3://k:s@lake/t?region=r", "gs://lake/f", None),
        ("s3://k:s@lake/t?region=r", "/data/f", None),
        ("iceberg:lake.shop.t", "s3://lake/f", None),
        (f"abfss://a:s@{ACCOUNT}/t", f"abfs://b@{ACCOUNT}/f", f"abfs://b:s@{ACCOUNT}/f"),
        (f"abfss://a:s@{ACCOUNT}/t", f"abfss://a@other{ACCOUNT}/f", None),
    ],
)
def test_a_file_gets_the_credentials_of_its_table_within_one_service(table, name, opened):
    assert with_access_of(table, name) == (opened or name)
