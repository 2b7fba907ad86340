"""``IGNORE NULLS`` within the parentheses of a call belongs to that call."""

import pytest

from tests.query.workers import rows_of, run


@pytest.mark.parametrize("value", ["nullif(x, 2)", "0 + if(x = 2, null, x)", "sum(nullif(x, 2))"])
def test_ignore_nulls_can_follow_an_inner_call(value):
    text = f"""select last_value({value} ignore nulls) over (order by x)
        from range(1, 4) t(x) group by x order by x"""
    assert rows_of(run(text, {}, workers=1).table) == [(1,), (1,), (3,)]
