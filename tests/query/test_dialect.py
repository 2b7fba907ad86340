"""The guide's list of differences from DuckDB is true."""

import re
from pathlib import Path

import duckdb
import pytest

from tests.query.workers import rows_of, run

GUIDE = (Path(__file__).parents[2] / "docs" / "guides" / "sql.md").read_text()
DIALECT_SECTION = GUIDE.partition("## Dialect")[2]
EXAMPLES = re.findall(r"\. \| `(.*)` \| `(.*)` \|$", DIALECT_SECTION, re.MULTILINE)
"""The last two cells of each row of the table: an expression, and its result in Laminar."""


def test_all_examples_are_extracted_from_the_guide():
    assert len(EXAMPLES) == 15


@pytest.mark.slow
@pytest.mark.parametrize(("example", "documented"), EXAMPLES)
def test_an_example_has_its_result_and_differs_from_duckdb(example, documented):
    [[actual]] = rows_of(run(f"select cast(({example}) as varchar)", {}, workers=1).table)
    assert actual == documented
    with duckdb.connect() as connection:
        text = f"select cast(({example.replace('arrow_', '')}) as varchar)"
        assert connection.sql(text.replace("+09:00", "Asia/Tokyo")).fetchall() != [(documented,)]
