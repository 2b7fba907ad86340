"""Every aggregate and window function of DataFusion's catalogue.

Invariant: a function has the same result over several tasks, some of them empty, as in one.
"""

from itertools import product

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from datafusion import SessionContext

from tests.query.workers import assert_same, datafusion_alone, rows_of, run

AGGREGATES = sorted(set(SessionContext().udafs()) - {"grouping"})  # which takes keys
WINDOW_FUNCTIONS = sorted(SessionContext().udwfs())
LARGEST = 999

OF_PAIRS = ("corr", "covar", "regr_")
CONSTANTS = {
    "approx_percentile_cont": ", 0.3",
    "approx_percentile_cont_with_weight": ", 0.3",
    "percentile_cont": ", 0.375",  # DataFusion alone is exact only for such fractions
    "quantile_cont": ", 0.375",
    "nth_value": ", 2",
    "string_agg": ", ','",
}
ANY_ROW = ("any_value", "first_value", "last_value", "nth_value")
ALL_ROWS = ("array_agg", "string_agg")
VARIANTS = list(product([False, True], repeat=4))


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    """Files with ranges of values that differ, so that a lost state shows; two have no rows."""
    folder, rng = tmp_path_factory.mktemp("functions"), np.random.default_rng(5)
    for part, rows in enumerate([400, 0, 300, 1, 0, 500]):
        x = rng.integers(part * 160, LARGEST + 1 - (5 - part) * 100, rows)
        columns = {
            "id": np.arange(rows) + 1000 * part,
            "g": pa.array(rng.integers(0, 3, rows), mask=rng.random(rows) < 0.2),
            "x": pa.array(x, mask=rng.random(rows) < 0.1),
            "y": x % 7 + 1,
            "b": x % 50 > 0,
            "s": pa.array(x).cast(pa.string()),
        }
        pq.write_table(pa.table(columns), folder / f"{part}.parquet")
    return {"t": folder}


def columns_of(name):
    if name.startswith((*OF_PAIRS, "approx_percentile_cont_with")):
        return "x, y"
    if name.startswith("bool_"):
        return "b"
    return "s" if name == "string_agg" else "x"


def call(name, *, distinct=False, filtered=False, ordered=False):
    columns = columns_of(name)
    arguments = columns + CONSTANTS.get(name, "")
    is_percentile = "percentile" in name or "quantile" in name
    if ordered and is_percentile:
        text = f"{name}({arguments.removeprefix('x, ')}) within group (order by x desc)"
    else:
        if distinct:
            arguments = f"distinct {arguments}"
        if ordered:
            arguments += f" order by {columns[0]} desc"
        text = f"{name}({arguments})"
    if filtered:
        text += " filter (where id >= 2000)"
    return text


def check(names, variant, inputs):
    grouped, distinct, filtered, ordered = variant
    options = {"filtered": filtered, "ordered": ordered}
    keys, end = ("g, ", " group by g order by g") if grouped else ("", "")
    calls = {name: call(name, distinct=distinct, **options) for name in names}
    listed = ", ".join(f"{text} as {name}" for name, text in calls.items())
    outcome = run(f"select {keys}{listed} from t{end}", inputs, workers=4)
    assert outcome.notes == ()
    for name, text in calls.items():
        # Several functions ignore DISTINCT, so the reference removes the duplicates itself.
        columns = f"distinct {keys}{columns_of(name)}" if "distinct " in text else "*"
        condition = " where id >= 2000" if filtered else ""
        rows = f"(select {columns} from t{condition})"
        order_matters = ordered and (name in (*ANY_ROW, *ALL_ROWS) or "ile" in name)
        order_is_undefined = name == "any_value" or not ordered
        reference = (
            "array_agg(x)"
            if name in ANY_ROW and order_is_undefined
            else call(name, ordered=order_matters)
        )
        expected = datafusion_alone(f"select {reference} from {rows}{end}", inputs)
        actual = outcome.table.select([name])
        pairs = [(a, b) for [a], [b] in zip(rows_of(actual), rows_of(expected), strict=True)]
        if name in ANY_ROW and order_is_undefined:
            assert all(value in values for value, values in pairs), name
        elif name in ALL_ROWS and order_is_undefined:
            assert all(_elements(a) == _elements(b) for a, b in pairs), name
        else:
            is_estimate = name.startswith(("approx_median", "approx_percentile"))
            tolerance = 0.02 * LARGEST if is_estimate else 1e-7
            as_float = pa.schema([(name, pa.float64())])
            if is_estimate:
                actual, expected = (
                    actual.cast(as_float),
                    expected.rename_columns([name]).cast(as_float),
                )
            assert_same(actual, expected, ordered=True, tolerance=tolerance)


def _elements(value):
    return sorted(map(str, value.split(",") if isinstance(value, str) else value))


def variant_id(flags):
    return "".join("x" if flag else "-" for flag in flags)


@pytest.mark.sampled
@pytest.mark.parametrize("variant", VARIANTS, ids=variant_id)
@pytest.mark.slow
def test_all_aggregates_in_one_query(variant, inputs):
    check(AGGREGATES, variant, inputs)


@pytest.mark.nightly
@pytest.mark.parametrize("name", AGGREGATES)
def test_an_aggregate_by_itself(name, inputs):
    for variant in VARIANTS:
        check([name], variant, inputs)


def window_calls():
    arguments = {"ntile": "3", "nth_value": "x, 2", "lag": "x, 2", "lead": "x, 1, 0"}
    for name in WINDOW_FUNCTIONS:
        default = "x" if name.endswith("_value") else ""
        yield f"{name}({arguments.get(name, default)})"
    for name in sorted(set(AGGREGATES) - {*WINDOW_FUNCTIONS, "any_value", *ALL_ROWS}):
        yield call(name)
        yield call(name, filtered=True)
    yield from ("count(distinct x)", "sum(distinct x)", "array_agg(x)", "string_agg(s, ',')")


@pytest.mark.parametrize("partition", ["", "partition by g"])
@pytest.mark.parametrize("frame", ["", "rows between unbounded preceding and 2 following"])
@pytest.mark.slow
def test_all_window_functions(partition, frame, inputs):
    window, rows = f"over ({partition} order by id {frame})", "(select * from t where id % 40 = 0)"
    calls = enumerate(window_calls())
    listed = ", ".join(f"{text} {window} as c{number}" for number, text in calls)
    text = f"select id, {listed} from {rows} order by id"
    outcome = run(text, inputs, workers=4)
    assert_same(outcome.table, datafusion_alone(text, inputs), ordered=True, tolerance=1e-7)
    assert not outcome.notes
