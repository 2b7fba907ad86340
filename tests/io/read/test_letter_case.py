"""Invariant: names in different letter case are one column if it has a type, and else separate."""

from datetime import date
from itertools import permutations

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import InputError
from tests.io.read.generated import read_as_job

VALUES = ["x", 3, True, date(2031, 1, 2), [1], ["x"], {"a": 1}, {"a": "x"}]


def write(folder, *rows):
    for number, row in enumerate(rows):
        pq.write_table(pa.Table.from_pylist([{"id": number, **row}]), folder / f"{number}.parquet")


@pytest.mark.slow
def test_only_columns_without_a_common_type_stay_separate(tmp_path):
    for one, other in permutations(VALUES, 2):
        write(tmp_path, {"V": one, "N": 1, "E": None}, {"v": other, "n": 0.5, "e": other})
        _, rows, notes = read_as_job(tmp_path, union_by_name=True)
        assert rows == [
            {"id": 0, "V": one, "v": None, "n": 1, "e": None},
            {"id": 1, "V": None, "v": other, "n": 0.5, "e": other},
        ]
        assert any(note.endswith("stay separate: 'v'") for note in notes)


@pytest.mark.parametrize("nest", [lambda it: it, lambda it: [it], lambda it: {"t": it}])
def test_struct_fields_without_a_common_type_stay_separate(tmp_path, nest):
    write(tmp_path, {"s": nest({"V": "x"})}, {"s": nest({"v": 3})})
    found = [row["s"] for row in read_as_job(tmp_path)[1]]
    assert found == [nest({"V": "x", "v": None}), nest({"V": None, "v": 3})]


@pytest.mark.parametrize(("text", "expected"), [("x", {"V": "x", "v": None}), ("4", {"v": 4})])
def test_a_csv_column_is_matched_if_its_values_fit(tmp_path, text, expected):
    write(tmp_path, {"v": 3})
    (tmp_path / "1.csv").write_text(f"id,V\n1,{text}\n")
    assert read_as_job(*tmp_path.iterdir(), union_by_name=True)[1][1] == {"id": 1, **expected}


def test_separate_columns_require_a_union_and_can_be_selected(tmp_path):
    write(tmp_path, {"V": "x"}, {"v": 3})
    with pytest.raises(InputError, match=r"'V' is only in the first .*`union_by_name`"):
        read_as_job(tmp_path)
    rows = read_as_job(tmp_path, union_by_name=True, select=("id", "V"))[1]
    assert [row["V"] for row in rows] == ["x", None]
