"""The way in which a query is written does not decide how many rows it moves."""

from itertools import permutations

import numpy as np
import pyarrow as pa
import pytest

from laminar.query.corrections.faults import Fault
from laminar.query.distribution import aggregations, cutting
from laminar.query.distribution.joins import comparisons
from laminar.query.distribution.joins.costs import JoinCosts
from laminar.query.memory import Memory
from tests.query.keyed_tables import write
from tests.query.workers import assert_same, duckdb_alone, rows_of, run


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("costs")
    ids = np.arange(2000)
    regions = (ids % 5).astype(str)
    tables = {
        "hits": {"u": ids, "p": ids * 7 % 500, "k": ids % 4, "x": ids / 8},
        "users": {"u": ids, "region": regions},
        "products": {"p": ids[:500], "region": regions[:500]},
        "docs": {"u": ids, "text": [f"{number:1000}" for number in ids]},
    }
    return {name: write(pa.table(columns), folder / name) for name, columns in tables.items()}


def run_and_compare(text, inputs):
    outcome = run(text, inputs, workers=2)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    return outcome


@pytest.mark.slow
@pytest.mark.parametrize("tables", list(permutations(["hits", "users", "products"])))
def test_no_order_of_tables_joins_on_the_repeated_key_first(tables, inputs, monkeypatch):
    monkeypatch.setattr(JoinCosts, "is_worth_a_broadcast", lambda *_: False)  # shows each result
    keys = "users.region = products.region and hits.u = users.u and hits.p = products.p"
    outcome = run_and_compare(f"select count(*) from {', '.join(tables)} where {keys}", inputs)
    assert max(stage.rows for stage in outcome.sizes) == 2000


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [
        "docs join users using (u)",
        "users right join docs using (u)",
        "docs join users using (u) left join hits using (u)",
        "docs where u in (select min(u) from docs group by md5(text))",
        "docs left join products on u < p - 497",
    ],
)
def test_the_wide_side_of_a_join_is_not_shuffled(source, inputs):
    outcome = run_and_compare(f"select * from {source}", inputs)
    assert sum(stage.size_bytes for stage in outcome.sizes[:-1]) < 200_000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "count"), [("10 / h.k = p.p", 1000), ("h.p = p.p and 10 / h.k > p.q", 16)]
)
def test_an_expression_that_can_fail_stays_above_the_join_that_guards_it(condition, count, inputs):
    few = "(select p, abs(p) q from products where p < 9)"
    guarded = "hits h join (select u from users where u % 4 > 0) o on h.u = o.u"
    text = f"select count(*) from {guarded} join {few} p on "
    assert rows_of(run(text + condition, inputs, workers=1).table) == [(count,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition",
    [
        "length(bytes) = 1",
        "character_length(bytes) = 1",
        "round(tiny, -1) = 10",
        "make_array(text, id) = [7, 1]",
    ],
)
def test_a_function_that_fails_for_some_types_stays_above_the_join_that_guards_it(
    condition, tmp_path
):
    tiny = pa.array([12, 127], pa.int8())
    rows = pa.table({"id": [1, 2], "bytes": [b"a", b"\xff"], "tiny": tiny, "text": ["7", "x"]})
    inputs = {
        "t": write(rows, tmp_path / "t"),
        "valid": write(rows.select(["id"])[:1], tmp_path / "valid"),
    }
    text = f"select id from (select * from t join valid using (id)) where {condition}"
    assert rows_of(run(text, inputs, workers=1).table) == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "is_reported"),
    [("a.u < b.u", True), ("a.k = b.k and a.u < b.u", True), ("a.u = b.u and a.k <= b.k", False)],
)
def test_a_join_of_very_many_pairs_names_the_recipe(condition, is_reported, inputs, monkeypatch):
    monkeypatch.setattr(comparisons, "PAIRS_MAX", 1000)
    outcome = run_and_compare(f"select count(*) from hits a join hits b on {condition}", inputs)
    assert ["Range and as-of joins" in note for note in outcome.notes] == [True] * is_reported


def test_groups_by_the_key_of_a_broadcast_join_are_combined_before_the_shuffle(inputs):
    few = "(select p k from products where p < 4) few"
    outcome = run_and_compare(f"select k, sum(x) from hits join {few} using (k) group by k", inputs)
    assert max(stage.rows for stage in outcome.sizes) <= 12


@pytest.mark.slow
@pytest.mark.parametrize("where", ["true", "x < 0"])
def test_grouping_sets_of_grouped_rows_equal_duckdb(where, inputs, monkeypatch):
    monkeypatch.setattr(aggregations, "ROWS_PER_GROUP_MIN", 0)
    calls = "count(*), avg(x), min(u) filter (where p > 9), sum(u), grouping(k), max(p::text)"
    calls += ", avg(k::decimal(1)) > 1.2, avg(x) filter (where k = 1), sum(k::decimal(1))"
    keys = "k, nullif(p % 3, 1)"
    text = f"select {keys}, {calls} from hits where {where} group by cube ({keys})"
    assert "grouped sets" in run_and_compare(text, inputs).mechanisms


def test_a_volatile_cte_keeps_only_the_rows_that_a_reader_needs(inputs):
    sums = "with s as (select k, p, sum(x) x from hits group by k, p)"
    text = f"{sums} select a.x, b.x y from s a, s b where a.k = 1 and b.k = 2 and a.p = b.p + 1"
    assert max(stage.rows for stage in run_and_compare(text, inputs).sizes) <= 3 * 250


@pytest.mark.slow
def test_a_join_that_is_aggregated_three_times_is_computed_once(inputs, monkeypatch):
    monkeypatch.setattr(Memory, "task_bytes", 1000)
    totals = " union all ".join(f"select max({column}) from j" for column in "ukp")
    joined = "select hits.* from hits, users where hits.u = users.u and region = '1'"
    outcome = run_and_compare(f"with j as ({joined}) {totals}", inputs)
    assert Fault.REPEATED in outcome.faults
    assert sum("hits" in stage.description for stage in outcome.sizes) == 1


@pytest.mark.parametrize(
    ("call", "is_limited"),
    [
        ("rank() over (order by x desc)", True),
        ("lag(k, 2) over (order by x desc)", True),
        ("sum(k) over (order by x desc rows 2 preceding)", True),
        ("lag(k, -2) over (order by x desc)", False),
        ("sum(k) over (order by x desc rows between 1 preceding and 1 following)", False),
        ("rank() over (order by x)", False),
    ],
)
@pytest.mark.slow
def test_a_limit_precedes_a_window_that_only_looks_back(call, is_limited, inputs, monkeypatch):
    monkeypatch.setattr(Memory, "task_bytes", 10_000)
    text = f"select u, {call} from hits order by x desc limit 3 offset 2"
    assert (max(stage.rows for stage in run_and_compare(text, inputs).sizes) < 100) == is_limited


def test_a_limit_precedes_the_numbering_of_unordered_rows(inputs, monkeypatch):
    monkeypatch.setattr(Memory, "task_bytes", 10_000)
    outcome = run("select row_number() over (), * from hits limit 3 offset 2", inputs)
    assert outcome.table[0].to_pylist() == [3, 4, 5]
    assert max(stage.rows for stage in outcome.sizes) < 100


@pytest.mark.slow
@pytest.mark.parametrize(("key_type", "partner"), [(int, "users"), (int, "a"), (str, "users")])
def test_foreign_keys_with_a_placeholder_are_not_joined_first(
    key_type, partner, tmp_path, monkeypatch
):
    monkeypatch.setattr(JoinCosts, "is_worth_a_broadcast", lambda *_: False)
    monkeypatch.setattr(JoinCosts, "appraise", lambda *_, **__: None)
    references = np.where(np.arange(1000) % 5 == 0, 0, np.arange(1000) * 7)
    keys = {"users": np.arange(1, 8000), "a": references, "b": references}
    tables = {
        name: write(pa.table({"u": values.astype(key_type)}), tmp_path / name)
        for name, values in keys.items()
    }
    text = f"select count(*) from users join a on a.u = users.u join b on b.u = {partner}.u"
    assert max(stage.rows for stage in run_and_compare(text, tables).sizes) < 8000


def test_a_large_table_is_not_broadcast_because_its_filter_looks_selective(inputs, monkeypatch):
    monkeypatch.setattr(cutting, "SWAPPED_BYTES_MIN", 0)
    monkeypatch.setattr(cutting, "SWAPPED_BYTES_MAX", 1_000_000)
    source = "(select text from docs where u % 1000 < 1) a, docs b where b.text like '% %'"
    outcome = run_and_compare(f"select max(length(a.text || b.text)) from {source}", inputs)
    assert max(stage.rows for stage in outcome.sizes) < 100


@pytest.mark.slow
def test_shared_groups_are_finished_once_whatever_their_aliases(inputs):
    frequent = "with f as (select p, count(*) n from hits group by p having min(u) < 9)"
    branches = [
        f"select sum({name} + x) from (select p {name} from f), hits h, users o "
        f"where {name} = h.{key} and h.u = o.u"
        for name, key in (("a", "p"), ("b", "k"))
    ]
    outcome = run_and_compare(f"{frequent} {' union all '.join(branches)}", inputs)
    assert [stage.rows for stage in outcome.sizes if "spread" in stage.description].count(9) == 1
