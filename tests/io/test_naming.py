import pytest

from laminar.io.naming import hidden_name, hidden_pid, is_part, numbered, part_name, partition_of


def test_the_five_digits_are_the_partition():
    assert part_name(7, "1a2b3c4d", "parquet") == "part-00007-1a2b3c4d.parquet"
    assert part_name(65_535, "0", "arrow") == "part-65535-0.arrow"


def test_parts_are_recognised():
    assert is_part(part_name(0, "1a2b3c4d", "parquet"))
    assert is_part(part_name(65_535, "00ff", "arrow"))
    assert is_part("part-unfinished.parquet")
    assert is_part(f"day=3/c=us/{part_name(0, '1a2b', 'parquet')}")
    assert partition_of("day=3/part-00007-1a2b.parquet") == 7


def test_numbered_parts_are_recognised_and_sort_in_order():
    names = [numbered(part_name(7, "1a2b", "arrow"), number) for number in (0, 9, 10, 123_456)]
    assert names[0] == "part-00007-1a2b-00000.arrow"
    assert names == sorted(names)
    assert all(is_part(name) and partition_of(name) == 7 for name in names)


@pytest.mark.parametrize(
    "name",
    [
        "part-00000.parquet",
        "part-0-1a2b.parquet",
        "part-00000-1a2b.csv",
        "part-00000-1a2b.parquet.crc",
        "part-00000-1a2b-c000.parquet",
        "my-part-00000-1a2b.parquet",
        "part-00000-1a2b.parquet\n",
        "backup/part-00000-1a2b.parquet",
    ],
)
def test_foreign_names_are_not_parts(name):
    assert not is_part(name)


@pytest.mark.parametrize("out", [None, "out", "a.b", "x.laminar-staging-7-00"])
def test_hidden_names_contain_their_pid(out):
    name = hidden_name(out, "staging", 42, "00ff")
    assert name.startswith(".")
    assert hidden_pid(name, out, "staging") == 42
    assert hidden_pid(name, out, "old") is None
    assert hidden_pid(name, "other", "staging") is None
