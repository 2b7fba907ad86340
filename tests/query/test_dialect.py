"""The guide's list of differences from DuckDB is true."""

import re
from pathlib import Path

import duckdb
import pytest

from tests.query.workers import rows_of, run

GUIDE = (Path(__file__).parents[2] / "docs" / "guides" / "sql.md").read_text()
EXAMPLES = re.findall(r"\. \| `(.*)` \| `(.*)` \|$", GUIDE.partition("## Dialect")[2], re.MULTILINE)


def test_the_list_is_found():
    assert len(EXAMPLES) == 14


@pytest.mark.parametrize(("example", "result"), EXAMPLES)
def test_an_example_has_its_result_and_differs_from_duckdb(example, result):
    [[found]] = rows_of(run(f"select cast(({example}) as varchar)", {}, workers=1).table)
    assert found == result
    with duckdb.connect() as connection:
        text = f"select cast(({example.replace('arrow_', '')}) as varchar)"
        assert connection.sql(text.replace("+09:00", "Asia/Tokyo")).fetchall() != [(result,)]
