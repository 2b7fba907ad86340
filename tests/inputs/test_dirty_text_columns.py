"""A column that is dirty only in skipped files is text, with a note, if the job uses it so."""

import pytest

from tests.io.read.generated import read_as_job

pytest.importorskip("datafusion", reason="NOT TESTED: pip install datafusion")

from tests.query.workers import rows_of, run

FILES = {
    2025: ["1,A1,unknown,never,A1"],
    2026: ["3,1.10,9,25/01/2026,007", "4,1.1,10,03/02/2026,7", "5,12,10,03/02/2026,7"],
}


@pytest.fixture
def folder(tmp_path):
    for year, lines in FILES.items():
        (tmp_path / f"year={year}").mkdir()
        text = "\n".join(["id,code,amount,day,padded", *lines])
        (tmp_path / f"year={year}/a.csv").write_text(text)
    return tmp_path


def text_columns(notes):
    """The columns that a note calls text, with the remedy."""
    notes = [note for note in notes if " is text" in note and "--csv-types" in note]
    return [note.split("column '")[1].split("'")[0] for note in notes]


QUERIES = [
    ("id, amount", "code = '1.10'", [(3, 9)], ["code"]),
    ("id", "t.code in ('1.1', 'A1')", [(4,)], ["code"]),
    ("code || 'x'", "id = 5", [("12x",)], ["code"]),
    ("concat(code, 'x'), cast(code as text)", "id = 3", [("1.10x", "1.10")], ["code"]),
    ("max(amount)", "code like '1.1%'", [(10,)], ["code"]),
    ("max(cast(nullif(amount, 'unknown') as int))", "true", [(10,)], ["amount"]),
    ("max(amount::int)", "amount <> 'unknown'", [(10,)], ["amount"]),
    ("count(*)", "trim(amount) <> ''", [(3,)], ["amount"]),
    ("sum(amount)", "amount = '10' and code <> '1.10'", [(20,)], ["code"]),
    ("id", "day = '2026-01-25'", [(3,)], []),
    ("padded", "id = 3", [("007",)], []),
    ("count(*)", "day <> 'never'", [(3,)], ["amount", "code", "day"]),
]


@pytest.mark.parametrize(("columns", "condition", "rows", "texts"), QUERIES)
def test_a_query_gets_text_where_it_uses_text(folder, columns, condition, rows, texts):
    text = f"select {columns} from t where year = 2026 and {condition}"
    outcome = run(text, {"t": folder}, workers=1)
    assert rows_of(outcome.table) == rows
    assert text_columns(outcome.notes) == texts


def test_a_column_that_is_compared_with_a_text_parameter_is_text(folder):
    text = "select id from t where year = 2026 and code = $code"
    assert rows_of(run(text, {"t": folder}, workers=1, params={"code": "1.10"}).table) == [(3,)]


def test_a_renamed_column_is_used_as_text(folder):
    text = "select id from (select id, code as c from t where year = 2026) where c = '1.10'"
    assert rows_of(run(text, {"t": folder}, workers=1).table) == [(3,)]


@pytest.mark.parametrize(
    ("condition", "ids", "texts"),
    [
        ("code = '1.10'", [3], ["code"]),
        ("code || 'x' = '12x'", [5], ["code"]),
        ("amount <> 'unknown'", [3, 4, 5], ["amount"]),
        ("(amount = '9' or amount > 10)", [3], []),
        ("day <> 'never'", [3, 4, 5], ["amount", "code", "day"]),
    ],
)
def test_a_filter_gets_text_where_it_uses_text(folder, condition, ids, texts):
    _, rows, notes = read_as_job(folder, where=f"year = 2026 and {condition}")
    assert [row["id"] for row in rows] == ids
    assert text_columns(notes) == texts
