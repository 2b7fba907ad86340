"""A Python function is called once for each row, and loaded once by each worker."""

import random
import uuid

import datafusion
import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.query.memory import Memory
from tests.query.wide.values import KINDS
from tests.query.workers import assert_same, run

ROWS = pa.table({"id": range(60), "k": [n % 4 for n in range(60)], "x": range(100, 160)})
SOURCES = [
    "select id, k, f(x) y from t",
    "select id, k, f(x) y from t where f(x) > 1",
    "select id, k, f(x) + f(x) y from t where f(x) between 1 and 5 or k = 1",
    "select id, k, coalesce(f(x), 0) y from t",
    "select id, k, case when f(x) > 2 then f(x) end y from t",
    "select id, k, case when k > 0 then f(x) end y from t",
    "select id, k, f(x) y from t order by f(x), id limit 30",
    "select min(id) id, min(k) k, f(x) y from t where f(x) in (1, 2) group by f(x)",
    "select min(id) id, k, sum(f(x)) y from t group by k having max(f(x)) > 1",
    "select id, k, f(x) y from t qualify rank() over (partition by k order by f(x)) < 4",
    "select t.id, u.k, f(t.x) y from t join t u on f(t.x) = u.id",
    "select t.id, u.k, f(t.x) y from t left join t u on f(t.x) = u.id",
    "select 100 * t.id + u.id id, t.k, f(t.x) y from t, t u where t.k = u.k and f(t.x) > 4",
    "select id, k, f(x) y from (select * from t where k <> 1) where f(x) < 4",
    "select id, k, f(x) y from t where f(x) not in (select k from t)",
    "select id, k, f(x + id - k + k - id) y from t",
]
USES = [
    "select * from s",
    "select * from s where y > 1",
    "select id, y, y * y z from s where y < 5.5 and k > 0",
    "select * from s order by y, id limit 5",
    "select * from s where y <> 2 order by y desc",
    "select y, count(*) from s group by y having y > 0",
    "select k, count(distinct y), max(y) from s group by k",
    "select distinct y from s where y > 1",
    "select id, y, sum(y) over (partition by k) from s",
    "select * from s where y > (select avg(y) from s)",
    "select * from s where y > 3 union all select * from s where y < 2",
    "select a.id, a.y, b.id other from s a join s b on a.y = b.y and b.k = 1",
    "select s.*, t.x from s join t on y = t.id",
    "select y a, y b from s",
]
seen = []


def score(values):
    seen.extend(values.to_pylist())
    return pc.bit_wise_and(values, 7)


@pytest.fixture
def inputs(tmp_path):
    seen.clear()
    for start in (0, 30):
        pq.write_table(ROWS.slice(start, 30), tmp_path / f"{start}.parquet", row_group_size=10)
    return {"t": tmp_path}


def check(text, inputs, result="int64", volatility="immutable"):
    result_type = pa.type_for_alias(result)
    udf = datafusion.udf(
        lambda values: score(values).cast(result_type), [pa.int64()], result_type, volatility, "f"
    )
    outcome = run(text, inputs, workers=2, udfs=[udf])
    with duckdb.connect() as oracle:
        oracle.register("t", ROWS)
        oracle.sql("create macro f(x) as x & 7")
        assert_same(outcome.table, oracle.sql(text).to_arrow_table(), ordered=False)
    assert len(seen) == len(set(seen)), text
    return outcome


def marks_of(seed):
    if seed < 3:
        return ()
    return pytest.mark.slow if seed < 10 else pytest.mark.nightly


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", [pytest.param(seed, marks=marks_of(seed)) for seed in range(130)])
def test_a_generated_query_passes_no_row_twice(seed, inputs):
    rng = random.Random(seed)
    form = rng.choice(["with s as ({}) {}", "create view s as {}; {}"])
    text = form.format(SOURCES[seed % len(SOURCES)], rng.choice(USES))
    check(text, inputs, rng.choice(["int64", "float64"]), rng.choice(["immutable", "stable"]))


@pytest.mark.nightly
@pytest.mark.parametrize("use", USES)
def test_a_volatile_function_gets_no_row_twice(use, inputs):
    check(f"with s as ({SOURCES[0]}) {use}", inputs, "float64", "volatile")


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select id, f(x) from t where f(x) > 1 and id < 5",
        "select *, f(x) from t where f(x) > 1 and x < 105",
        "select count(*) from (select x, f(x) y from t) where x < 105 and y > 1 and y < 9",
        "select * from (select id, f(x + k - k) y from t) where y > 1 and id < 5",
        (
            "with s as (select id, f(x) y from t) "
            "select * from s where id < 5 and y > 1 union all select * from s where id < 3"
        ),
    ],
)
def test_other_filters_come_first_and_skip_files(text, inputs):
    outcome = check(text, inputs)
    assert sorted(seen) == list(range(100, 105))
    assert "skipped 1 of 2 files" in str(outcome.sizes[0].skipped)


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select f(x) from t join (values (3, 0), (40, 9)) u(id, y) using (id) where f(x) > y",
        "select f(x) from t join (values (3, 0), (40, 9)) u(id, y) on t.id = u.id and f(x) > y",
        "select case when k > 0 then f(x) end from t where id in (3, 40) and f(x) >= 0",
        (
            "with s as (select id, f(x) y from t) "
            "select y from s where id = 3 union all select y from s where abs(id) = 40"
        ),
    ],
)
def test_a_function_gets_only_the_needed_rows(text, inputs):
    check(text, inputs)
    assert sorted(seen) == [103, 140]


GUARDED = [
    "select y from (select k, inverse(k) y from t) where ok(k)",
    "select y, ok(n) from (select k * 2 n, 60 % k y from t) where ok(n)",
    "select y from (select ok(k) o, y from (select k, inverse(k) y from t)) where o",
    "select * from (select * from (select k, inverse(k) y from t) where ok(k)) where y > 20",
    "select t.id from t join t u on inverse(t.k) = u.id where ok(t.k)",
    "select y from (select k, inverse(k) y, unnest([1, 2]) e from t) where ok(k)",
    (
        "with s as (select k, inverse(k) y from t) "
        "select y from (select * from s union all select * from s) where k > 0"
    ),
    "select id from (select id, k, inverse(k) y from t) where k + 1 > 0 or y > 1",
    "select id from t where not (k + 1 < 0 and inverse(k) > 1)",
    "select k, sum(inverse(k)) from t group by k having ok(k)",
    "select y from (select k, inverse(k) y from t union all select k, id from t) where ok(k)",
    *(
        "with s as (select k, ok(k) o, inverse(k) y from t) "
        f"select y from s where {guard} union all select y + 1 from s where {guard}"
        for guard in ("o", "ok(k)")
    ),
]
PADDED = [
    use.format(f"t a {kind} join t b on filled({side}.k) = {other}.id + 2", f"filled({side}.k)")
    for kind in ("left", "right", "full")
    for side, other in ("ba", "ab")
    for use in (
        "select a.id, {1} from {0}",
        "select a.id from {0} where filled(a.x) > 0 and filled(b.x) > 0 and {1} = 7",
    )
]


@pytest.mark.parametrize(
    "text",
    [
        GUARDED[0],
        PADDED[0],
        *(pytest.param(text, marks=pytest.mark.slow) for text in GUARDED[1:] + PADDED[1:]),
    ],
)
def test_saving_calls_changes_no_result(text, inputs):
    functions = [
        ("ok", lambda k: pc.not_equal(k, 0), pa.bool_(), "k <> 0"),
        ("inverse", lambda k: pc.divide(60, k), pa.int64(), "try(60 // k)"),
        ("filled", lambda k: k.fill_null(7), pa.int64(), "coalesce(k, 7)"),
    ]
    with duckdb.connect() as oracle:
        oracle.register("t", ROWS)
        udfs = []
        for name, function, result_type, macro in functions:
            udfs.append(datafusion.udf(function, [pa.int64()], result_type, "immutable", name))
            oracle.sql(f"create macro {name}(k) as {macro}")
        expected = oracle.sql(text).to_arrow_table()
    assert_same(run(text, inputs, workers=1, udfs=udfs).table, expected, ordered=False)


@pytest.mark.slow
@pytest.mark.parametrize(("condition", "runs"), [("f(x) > 1", 1), ("f(x) > 1 or id = 4", 2)])
def test_a_failed_query_restarts_only_if_the_order_of_calls_can_matter(condition, runs, inputs):
    udf = datafusion.udf(lambda x: pc.divide(score(x), 0), [pa.int64()], pa.int64(), "stable", "f")
    with pytest.raises(laminar.errors.QueryError, match="divide by zero"):
        run(f"select f(x) from t where x = 103 and ({condition})", inputs, workers=1, udfs=[udf])
    assert seen == runs * [103]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("early", "late"), [(None, "x"), ([], ["x"]), ([1], [0.5]), ({"a": None}, {"a": "x"})]
)
def test_the_first_rows_need_not_show_the_result_type(early, late, inputs):
    def tag(ids):
        return pa.array([early if number % 30 < 20 else late for number in ids.to_pylist()])

    udf = datafusion.udf(tag, [pa.int64()], pa.scalar(late).type, "immutable", "tag")
    result = run("select id, tag(id) y from t", inputs, workers=1, udfs=[udf]).table
    assert result.sort_by("id")["y"].to_pylist() == tag(ROWS["id"]).to_pylist()


def test_narrow_values_never_restart_a_query(inputs, monkeypatch):
    monkeypatch.setattr(Memory, "function_result_bytes", 1)
    udf = datafusion.udf(lambda x: x.cast("string"), [pa.int64()], pa.string(), "immutable", "f")
    outcome = run("select f(x) from t", inputs, workers=1, udfs=[udf])
    assert (len(outcome.table), outcome.notes) == (60, ())


def test_a_branch_of_case_gets_only_its_rows(inputs):
    check("select * from (select case when id < 3 then f(x) end y from t) where y > 0", inputs)
    assert sorted(seen) == [100, 101, 102]


@pytest.mark.slow
def test_a_worker_loads_a_function_once_for_all_calls_and_stages(inputs):
    models = []

    def model_of(values):
        if not models:
            models.append(uuid.uuid4().hex)
        return pa.array(models * len(values))

    udf = datafusion.udf(model_of, [pa.int64()], pa.string(), "immutable", "f")
    text = "select max(f(x)) a, min(f(id)) b, f(sum(x)) c from t group by k"
    result = laminar.sql(text, inputs, udfs=[udf], workers=1, threads=1).read_all()
    assert len({model for row in result.to_pylist() for model in row.values()}) == 1


@pytest.mark.parametrize(
    "kind",
    ["floats", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("embedding", "image"))],
)
def test_a_function_gets_whole_arrays_and_keeps_its_result_type(kind, tmp_path):
    vectors = pa.array([[number % 6, 0] for number in range(20)], pa.list_(pa.int64(), 2))
    pq.write_table(pa.table({"v": vectors}), tmp_path / "t.parquet")
    values = KINDS[kind]
    udf = datafusion.udf(
        lambda array: values.take(array.values[::2]),
        [vectors.type],
        values.type,
        "immutable",
        "f",
    )
    text = "select f(v) y from t where f(v) is not null"
    result = run(text, {"t": tmp_path}, workers=1, udfs=[udf]).table
    assert result["y"].combine_chunks() == values.take(vectors.values[::2])
