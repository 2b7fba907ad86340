"""Every type that can order a result can also order a window, explicit or added by a correction."""

import pytest

from laminar.errors import QueryError
from tests.query.workers import assert_same, duckdb_alone, run

KEYS = {
    "time": "cast(ts as time)",
    "duration": "ts - timestamp '2024-03-30 05:30:00'",
    "bytes": "cast(md5(s) as bytea)",
    "struct": "{'a': coalesce(k % 3, 0), 'b': coalesce(b, false)}",
    "null struct": "case when b then {'a': coalesce(k, 0)} end",
}
QUERIES = {
    "stated": """select rank() over (order by x), cume_dist() over (partition by b order by x, v),
        count(v) over (order by x desc nulls last), max(v) over (order by x range current row),
        count(*) over (order by x range between current row and unbounded following) from t""",
    "distinct on": "select distinct on (b) b, v from t order by b, x, v",
    "inherited": "select v, row_number() over () from (select * from t order by x, v)",
    "offset": "select count(*), max(v) from (select * from t order by x, v offset 3)",
}


@pytest.mark.parametrize("key", KEYS.values(), ids=KEYS)
@pytest.mark.parametrize("query", QUERIES.values(), ids=QUERIES)
@pytest.mark.slow
def test_results_equal_duckdb(query, key, typed_tables):
    text = f"with t as (select b, v, {key} as x from wide) {query}"
    result = run(text, typed_tables, workers=2).table
    assert_same(result, duckdb_alone(text, typed_tables), ordered=False)


def test_an_offset_is_refused_with_a_remedy_that_works(typed_tables):
    text = "select count(*) over (order by {} range {} preceding) from wide"
    refused = text.format(KEYS["time"], "interval '1 minute'")
    with pytest.raises(QueryError, match=r"type time64.*extract\(epoch from key\)"):
        run(refused, typed_tables)
    remedied = text.format(f"extract(epoch from {KEYS['time']})", 60)
    result = run(remedied, typed_tables).table
    assert_same(result, duckdb_alone(remedied, typed_tables), ordered=False)
