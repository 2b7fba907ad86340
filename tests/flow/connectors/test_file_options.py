import json
from itertools import takewhile

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar import CsvOptions, flow
from laminar.errors import InputError
from laminar.flow.connectors.source_context import as_first_run

pytestmark = pytest.mark.parametrize("make", [flow.files, flow.folder])


def rows_now(source):
    source, _ = source.planned()
    items = takewhile(bool, source.read(dict.fromkeys(source.splits())))
    return sorted((row for *_, batch in items for row in batch.to_pylist()), key=lambda it: it["n"])


def test_text_and_folder_options(tmp_path, make):
    root, report = tmp_path / "run=1" / "in", tmp_path / "bad"
    for code, text in (("01234", 'n;b\n1;TRUE\n2;"x\n'), ("1234", "n;b\n3;FALSE\n")):
        (root / f"_zip={code}/k=7").mkdir(parents=True)
        (root / f"_zip={code}/k=7/x.txt").write_text(text)
    options = {"input_format": "csv", "csv": CsvOptions(delimiter=";")}
    with pytest.raises(InputError, match="line 3: a quoted field is not closed"):
        rows_now(make(root, **options))
    assert rows_now(make(root, folder_types={"k": "text"}, bad_rows=report, **options)) == [
        {"n": 1, "b": True, "_zip": "01234", "k": "7"},
        {"n": 3, "b": False, "_zip": "1234", "k": "7"},
    ]
    (written,) = [report] if make is flow.files else report.rglob("*.jsonl")
    assert json.loads(written.read_text())["line"] == 3


def test_folder_inside_a_table_has_no_deleted_rows(tmp_path, make):
    write_deltalake(tmp_path, pa.table({"n": [1, 2], "day": [1, 1]}), partition_by=["day"])
    DeltaTable(tmp_path).delete("n = 1")
    assert rows_now(make(tmp_path / "day=1")) == [{"n": 2, "day": 1}]


@pytest.mark.parametrize(("legacy", "values"), [(False, ["007", True]), (True, [7, "TRUE"])])
def test_resumed_source_keeps_the_types_of_its_first_run(tmp_path, make, legacy, values):
    (tmp_path / "zip=007").mkdir()
    (tmp_path / "zip=007/x.csv").write_text("n\nTRUE\n")
    with as_first_run(None, legacy=legacy):
        _, facts = make(tmp_path).planned()
    with as_first_run(facts, legacy=legacy):
        assert make(tmp_path).planned()[1] == facts
        assert rows_now(make(tmp_path)) == [{"zip": values[0], "n": values[1]}]
