import glob
import os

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


@pytest.mark.parametrize("log", ["_spark_metadata", ".hoodie"])
def test_a_commit_log_that_is_not_read_gets_a_note(tree, log):
    kinds = Kinds()
    files = find_sources(["a"], kinds)
    assert kinds.notes == ()
    (tree / "a" / log).mkdir()
    (tree / "a" / log / "0.csv").write_text("")
    assert find_sources(["a"], kinds) == files
    (note,) = kinds.notes
    assert note.startswith(f"{log} is a commit log that Laminar does not read")
