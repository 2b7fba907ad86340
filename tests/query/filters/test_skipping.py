"""Invariant: a filter that arrives at run time skips what the same filter with constants skips."""

import datetime

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import write_deltalake
from pyiceberg.catalog.sql import SqlCatalog

import laminar
from laminar.query.distribution.filters import condition_order, row_filters, top_k
from tests.query.keyed_tables import write
from tests.query.mechanisms import with_scan_filters
from tests.query.workers import rows_of, run

DAYS, DAY_ROWS = 12, 2000
OPEN_DAYS = (2, 3, 7)
KEYS = {
    "integer": lambda day: day,
    "date": lambda day: datetime.date(2026, 1, 1 + day),
    "text": lambda day: f"d{day:02}",
}
LAYOUTS = ("row groups", "folders", "delta", "iceberg")
OPEN = "(select day from calendar where is_open)"
TOTALS = "(select day, sum(v) / count(*) * 2000 v from sales group by day)"
UNION = "(select v, day from sales union all select 0, day from calendar)"
PATHS = {
    "join": "sales join calendar using (day) where is_open",
    "in": f"sales where day in {OPEN}",
    "exists": f"sales where exists (select 1 from {OPEN} o where o.day = sales.day)",
    "outer join": f"{OPEN} o left join sales using (day)",
    "other join": f"sales left join calendar c on c.n = v join {OPEN} o on o.day = sales.day",
    "optional side": f"calendar c left join sales s on c.n = v join {OPEN} o on o.day = s.day",
    "snowflake": "sales join calendar using (day) join (values (2), (3), (7)) w(n) using (n)",
    "nested": "sales join calendar using (day) where n in (select n from calendar where is_open)",
    "grouping": f"{TOTALS} t join {OPEN} o using (day)",
    "union": f"{UNION} where day in {OPEN}",
    "window": f"(select day, max(v) over (partition by day) v from sales) where day in {OPEN}",
}
BOUNDED_PATHS = {
    "scalar": "sales where day <= (select min(day) from calendar where is_open)",
    "range join": f"sales, (select min(day) last_day from {OPEN}) p where day <= last_day",
}


def write_sales(layout, days, folder):
    parts = [pa.table({"v": [1] * DAY_ROWS, "day": [day] * DAY_ROWS}) for day in days]
    if layout == "iceberg":
        with SqlCatalog("test", uri="sqlite:///:memory:", warehouse=folder.as_uri()) as catalog:
            catalog.create_namespace("lake")
            table = catalog.create_table("lake.sales", parts[0].schema)
            for part in parts:
                table.append(part)
        return table.metadata_location
    rows = pa.concat_tables(parts)
    if layout == "delta":
        write_deltalake(folder, rows, partition_by=["day"])
    elif layout == "folders":
        pq.write_to_dataset(rows, folder, partition_cols=["day"])
    else:
        pq.write_table(rows, folder / "0.parquet", row_group_size=DAY_ROWS)
    return folder


def layouts_and_keys():
    usual = dict(zip(LAYOUTS, ["integer", "text", "date", "integer"], strict=True))
    for layout in LAYOUTS:
        for key in KEYS:
            mark = pytest.mark.slow if usual[layout] == key else pytest.mark.nightly
            yield pytest.param((layout, key), marks=mark, id=f"{layout}-{key}")


@pytest.fixture(scope="module", params=list(layouts_and_keys()))
def stored(request, tmp_path_factory):
    layout, key = request.param
    days = list(map(KEYS[key], range(DAYS)))
    is_open = [day in OPEN_DAYS for day in range(DAYS)]
    calendar = pa.table({"day": days, "n": range(DAYS), "is_open": is_open})
    inputs = {
        "sales": write_sales(layout, days, tmp_path_factory.mktemp("sales")),
        "calendar": write(calendar, tmp_path_factory.mktemp("calendar") / "rows", files=1),
    }
    return inputs, days, "row groups" if layout == "row groups" else "files"


def skipped(outcome):
    return [line for stage in outcome.sizes for line in stage.skipped]


@pytest.mark.sampled
@pytest.mark.parametrize("path", ["constants", *PATHS, *BOUNDED_PATHS])
def test_only_the_three_needed_days_are_read(path, stored):
    inputs, days, unit = stored
    listed = ", ".join(f"'{days[day]}'" for day in OPEN_DAYS)
    source = (PATHS | BOUNDED_PATHS).get(path, f"sales where day in ({listed})")
    outcome = run(f"select sum(v) from {source}", inputs, workers=1)
    assert rows_of(outcome.table) == [(3 * DAY_ROWS,)]
    if path != "constants" or "metadata" not in str(inputs["sales"]):  # manifests are skipped too
        assert skipped(outcome) == [f"sales: skipped 9 of 12 {unit}"]


@pytest.mark.slow
def test_explain_analyze_shows_what_was_skipped_and_damage_there_is_not_read(tmp_path):
    path = write_sales("row groups", range(DAYS), tmp_path) / "0.parquet"
    metadata = pq.read_metadata(path)
    with path.open("r+b") as file:
        for day in set(range(1, DAYS)) - set(OPEN_DAYS):
            file.seek(metadata.row_group(day).column(0).dictionary_page_offset)
            file.write(b"\xff" * 16)
    inputs = {"sales": path, "wanted": pa.table({"day": OPEN_DAYS})}
    text = "explain analyze select sum(v) from sales join wanted using (day)"
    report = laminar.sql(text, inputs, workers=1).read_all()
    assert "sales: skipped 9 of 12 row groups" in str(report.to_pylist())


@pytest.mark.slow
@pytest.mark.parametrize(
    "groups",
    [
        "select k, 6 / sum(v) r from t group by k",
        "select distinct k, 6 / sum(v) over (partition by k) r from t",
        "select t.k, 6 / coalesce(u.v, 0) r from t left join t u on t.k = u.k and u.v = 1",
    ],
)
def test_a_group_that_is_partly_skipped_causes_no_error(groups, tmp_path):
    """The first file also has the part of group 2 whose sum is zero."""
    rows = pa.table({"k": [1, 2, 2, 3], "v": [1, 0, 1, 1]})
    inputs = {"t": write(rows, tmp_path / "t", 2), "w": write(rows[:1], tmp_path / "w", 1)}
    outcome = run(f"select r from ({groups}) g join w using (k)", inputs, workers=1)
    assert rows_of(outcome.table) == [(6,)]
    assert "t: skipped 1 of 2 files" in skipped(outcome)


@pytest.mark.parametrize(
    ("clause", "first", "saving"),
    [
        ("order by n desc limit 3", 999, "skipped 9 of 10 row groups"),
        ("where score > 0.5 order by n limit 3", 72, "skipped 9 of 10 row groups"),
        ("order by score desc limit 3", 857, "decoded only the rows that pass a filter"),
        ("where score = 0.007", 1, "decoded only the rows that pass a filter"),
    ],
)
def test_few_rows_of_a_wide_table_are_decoded(clause, first, saving, tmp_path, monkeypatch):
    monkeypatch.setattr(top_k, "SCAN_BYTES_MIN", 0)
    monkeypatch.setattr(row_filters, "SCAN_ROWS_MIN", 0)
    numbers = np.arange(1000)
    texts = [f"{number:300}" for number in numbers]
    rows = pa.table({"n": numbers, "score": numbers * 7 % 1000 / 1000, "text": texts})
    pq.write_table(rows, tmp_path / "0.parquet", row_group_size=100)
    outcome = run(f"select * from t {clause}", {"t": tmp_path}, workers=1)
    assert outcome.table["text"][0].as_py() == texts[first]
    *_, last_scan = (stage for stage in outcome.sizes if stage.skipped)
    assert f"t: {saving}" in last_scan.skipped


@pytest.mark.parametrize(("function", "expected"), [("min", 3), ("max", 997)])
def test_a_sole_extreme_skips_row_groups(function, expected, tmp_path, monkeypatch):
    monkeypatch.setattr(top_k, "SCAN_BYTES_MIN", 0)
    pq.write_table(pa.table({"n": np.arange(1000)}), tmp_path / "0.parquet", row_group_size=100)
    outcome = run(f"select {function}(n) from t where n % 7 = 3", {"t": tmp_path}, workers=1)
    assert rows_of(outcome.table) == [(expected,)]
    assert list(skipped(outcome)) == ["t: skipped 9 of 10 row groups"] * 2


@pytest.mark.parametrize(
    ("condition", "is_reordered"), [("text like '%7%'", True), ("text::int > 7", False)]
)
def test_a_selective_range_is_tested_first_unless_a_condition_can_fail(
    condition, is_reordered, tmp_path, monkeypatch
):
    monkeypatch.setattr(condition_order, "SCAN_ROWS_MIN", 0)
    rows = pa.table({"n": np.arange(1000), "text": ["17"] * 1000})
    pq.write_table(rows, tmp_path / "0.parquet")
    text = f"select n from t where text <> 'x' and {condition} and n between 10 and 20"
    plan = laminar.sql(text, {"t": tmp_path}, explain=True)
    assert ("FilterExec: n@0 >= 10" in plan) == is_reordered


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("select count(*) from t where state = 'closed' and ts::date > day and k < 15", 80),
        ("select count(*) from t where state = 'closed' and day::text like '19%' and k < 15", 80),
        ("select max(ts::date) from t where k = 0", datetime.date(1970, 1, 3)),
        ("select k from t where k = 0 order by ts::date desc limit 1", 0),
    ],
)
def test_an_excluded_infinite_time_is_not_cast(text, expected, tmp_path, monkeypatch):
    keys = np.arange(1000) % 100
    is_closed = (keys % 2 == 0) & (keys < 20)
    rows = {
        "k": keys,
        "state": np.where(is_closed, "closed", "open"),
        "ts": pa.array(np.where(is_closed, 2 * 86_400 * 10**6, 2**63 - 1), pa.timestamp("us")),
        "day": pa.array(np.where(is_closed, 0, 2**31 - 1).astype(np.int32), pa.date32()),
    }
    pq.write_table(pa.table(rows), tmp_path / "0.parquet")
    with_scan_filters(monkeypatch)
    assert rows_of(run(text, {"t": tmp_path}, workers=1).table) == [(expected,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [
        "t join days on ts::date = day",
        "t join days on ts >= day",
        "t where ts::date = (select max(day) from days where day > '2000-01-01')",
    ],
)
def test_a_date_skips_the_row_groups_of_a_timestamp(source, tmp_path):
    times = np.arange("2026-01-01", "2026-01-11", dtype="datetime64[m]").astype("datetime64[us]")
    inputs = {"t": tmp_path / "t.parquet", "days": tmp_path / "days.parquet"}
    pq.write_table(pa.table({"ts": times}), inputs["t"], row_group_size=1440)
    pq.write_table(pa.table({"day": [datetime.date(2026, 1, 10)]}), inputs["days"])
    outcome = run(f"select count(*) from {source}", inputs, workers=1)
    assert rows_of(outcome.table) == [(1440,)]
    assert skipped(outcome) == ["t: skipped 9 of 10 row groups"]
