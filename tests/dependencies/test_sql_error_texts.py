"""DataFusion and sqloxide have no error codes, so Laminar matches the texts of their errors.

Each case provokes a real error, and checks what Laminar derives from its text.
"""

import errno
import os
import subprocess
import sys
import threading

import datafusion
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.worker.calls import is_raised_by_user
from laminar.errors import ConfigError, QueryError
from laminar.query.engine import Engine
from laminar.query.engine_errors import RAISED, engine_errors
from laminar.query.memory import Memory
from laminar.query.script import Session
from laminar.query.statements import checked_statements

INTEGER = pa.int64()


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    path = tmp_path_factory.mktemp("errors") / "t.parquet"
    pq.write_table(pa.table({"k": [1, 2, None], "v": [1, 2, 3], "s": ["a", "b", "c"]}), path)
    return {"t": path}


@pytest.fixture
def engine(inputs, tmp_path):
    """An engine with one partition and a pool of 2 MiB."""
    engine = Engine(tmp_path, Memory(4 << 20), 1, 1024, Session())
    engine.context.sql("set datafusion.execution.target_partitions = 1")
    engine.context.register_parquet("t", inputs["t"])
    return engine


def assert_fails(engine, text, pattern):
    """Run a query as a task would. ``pattern`` must match from the start of the reason."""
    with (
        pytest.raises(QueryError, match=f"(?s)^stage: {pattern}") as raised,
        engine_errors("stage"),
    ):
        engine.query(text).collect()
    return raised.value


def assert_refused(inputs, text, pattern):
    """Plan a query. ``pattern`` must match from the start of the reason."""
    with pytest.raises(QueryError, match=f"(?s)^invalid query: {pattern}"):
        laminar.sql(text, inputs, explain=True)


BERLIN = "at time zone 'Europe/Berlin'"
REASONS = {
    "select sum(v > 1) from t": r"No function matches [^\n]*$",
    f"select ('{RAISED}bad ' || s)::boolean from t": "bad a$",
    "select (v * 1000)::tinyint from t": "Cast error.*to avoid an overflow",
    "select (v::decimal(30, 0) * 1000)::tinyint from t": ".*to avoid an overflow",
    f"select timestamp '2024-03-31 02:30:00' {BERLIN}": "Cast error.*compute in UTC",
    f"select (timestamp '2024-03-30 02:30:00' {BERLIN}) + interval '1 day'": ".*compute in UTC",
    "select to_char(time '10:00:00', '%Y')": ".*write a strftime pattern",
    "select to_timestamp('2024-01-01 12', '%Y-%m-%d %9f')": "Error parsing.*write %3f",
    "select rank() over (order by s::bytea) from t": "Internal.*Binary; store the result",
    "select regexp_replace(s, '(', 'x') from t": "regex parse error",
    'select "K" from t': r"No field.*to the t\.k column\.\n",
    "select 1 union select 1, 2": "UNION queries",
    "select 'a": r"Unterminated.*\d$",
    "select 1 from": "Expected.*EOF$",
}


@pytest.mark.parametrize(("text", "pattern"), REASONS.items())
def test_an_error_is_reduced_to_its_cause_and_advice(text, pattern, engine):
    assert not is_raised_by_user(assert_fails(engine, text, pattern))


MANY = "range(1000000)"
WIDE = "select repeat('x', 3000) || value as x, value from range(1000)"
OUT_OF_MEMORY = {
    "a hash join": f"select count(*) from {MANY} a join {MANY} b using (value)",
    "a cross join": f"select * from {MANY} a, {MANY} b limit 1 offset 1000000",
    "a join without equality keys": (
        f"select * from ({WIDE}) a full join ({WIDE} union all {WIDE}) b on a.value > b.value + 999"
    ),
    "a sort": f"{WIDE} order by x",
    "the merge of a sort": f"{WIDE} union all {WIDE} order by value",
    "ORDER BY with LIMIT": f"{WIDE} order by x limit 900",
    "an aggregation": f"select value % 2, array_agg(value) from {MANY} group by 1",
}


@pytest.mark.parametrize("operator", OUT_OF_MEMORY)
def test_a_lack_of_memory_names_the_operator(operator, engine):
    assert_fails(engine, OUT_OF_MEMORY[operator], f"out of memory in {operator}")


FAILING_SPILL = """
import resource, sys
from datafusion import RuntimeEnvBuilder, SessionConfig, SessionContext

config = SessionConfig({"datafusion.execution.sort_spill_reservation_bytes": "500000"})
runtime = RuntimeEnvBuilder().with_fair_spill_pool(4 << 20).with_temp_file_path(sys.argv[1])
context = SessionContext(config.with_target_partitions(1), runtime)
resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))
try:
    context.sql("select * from range(1000000) order by 1 desc").collect()
except Exception as error:
    print(error)
"""


@pytest.mark.slow
@pytest.mark.fresh_processes
def test_a_failed_spill_has_the_error_of_the_operating_system(tmp_path):
    """A limit on the size of files stands in for a full disk, which would need privileges."""
    command = [sys.executable, "-B", "-c", FAILING_SPILL, tmp_path]
    message = subprocess.check_output(command, text=True)
    message = message.replace(os.strerror(errno.EFBIG), os.strerror(errno.ENOSPC))
    with pytest.raises(QueryError, match="the temporary folder is full"), engine_errors("stage"):
        raise RuntimeError(message)


def divide_by_zero(*_):
    return 1 / 0


class FailingAccumulator(datafusion.Accumulator):
    update = merge = state = evaluate = divide_by_zero


def scalar_function(function):
    return datafusion.udf(function, [INTEGER], INTEGER, "immutable", "f")


def test_the_exception_of_a_function_is_attributed_to_the_user(engine):
    aggregate = datafusion.udaf(FailingAccumulator, [INTEGER], INTEGER, [INTEGER], "immutable", "g")
    engine.context.register_udaf(aggregate)
    engine.context.register_udf(scalar_function(divide_by_zero))
    with_traceback = 'a function raised ZeroDivisionError.*\n  File ".*in divide_by_zero'
    assert is_raised_by_user(assert_fails(engine, "select f(v) from t", with_traceback))
    assert is_raised_by_user(assert_fails(engine, "select g(v) from t", "ZeroDivisionError"))


def test_a_function_with_too_few_rows_is_not_blamed_on_the_query(engine):
    engine.context.register_udf(scalar_function(lambda values: values[:2]))
    error = assert_fails(engine, "select f(v) from t", ".*different number of rows")
    assert "store the result" not in str(error)


def test_a_function_that_cannot_be_pickled_is_refused(inputs):
    lock = threading.Lock()
    function = scalar_function(lambda _: lock)
    with pytest.raises(ConfigError, match="create connections, locks and files inside it"):
        laminar.sql("select f(v) from t", inputs, udfs=[function], explain=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "marked_text",
    [
        "select k form ^t",
        "select k from^",
        "select ^nope from t",
        "select ^kk from (select k as kkk from t as kk)",
        'select K, ^"K" from t',
        'select x.^"K" from (select k from (select k, v as "K" from t)) x',
        "select ^k from t a, t b",
        "select * from ^nope",
        "select ^v from t group by k",
        "select ^sqr(k) from t",
        "select ^sqrt(k, k) from t",
        "select k from t order by ^sqrt([k])",
        "select k from t where k = ^'x'",
        "select 1 + k, k ^+ true from t",
        "select k ^= [1] from t",
        "select k from t where k ^like true",
        "select ^case when k > 1 then true else date '2024-01-01' end from t",
        "select k from t ^union select k, v from t",
        "select k from t ^intersect select k, v from t",
        "select k from t ^except select k, v from t",
        "select k::^json from t",
        "select k from t ^where k",
    ],
)
def test_an_invalid_query_has_the_position_of_its_error(marked_text, inputs):
    column = marked_text.index("^") + 1
    assert_refused(inputs, marked_text.replace("^", ""), f"line 1, column {column}: ")


REMEDIES = {
    "select explode([1])": r"write unnest\(list\)",
    "pivot t on k using sum(v)": "; PIVOT is not supported",
    "unpivot t on k": "UNPIVOT is not supported",
    "select * from t a asof join t b on a.k > b.k": "use a LATERAL subquery",
    "select * from t a asof left join t b on a.k > b.k": "use a LATERAL subquery",
    "select sum(k) over (rows 1 preceding exclude current row) from t": "subtract the row",
    "select * from t for system_time as of now()": "choose the version",
    "with a as materialized (select 1) select * from a": "remove MATERIALIZED",
    "select k from t limit (select 1)": "write a number",
    "select k from t offset (select 1)": "write a number",
    "select now() + 1": "add an interval",
    "select k from t order by all": "list the columns",
    "select interval k day from t": r"got: Identifier; write day \+ n",
    "select interval '1 day' * k from t": r"write day \+ n",
    "select k * interval '1 day' from t": r"write day \+ n",
    "select k div 2 from t": "token div; write /",
    "select k // 2 from t": "Operator DIV.*write /",
    "select * from read_csv('x')": "pass the files as an input",
    "select k::json from t": "use BOOLEAN",
    "select lag(k, v) over () from t": "pass a constant",
    "select s is normalized from t": "Unsupported ast node.*IsNormalized; write it in another way",
}


@pytest.mark.slow
@pytest.mark.parametrize(("text", "remedy"), REMEDIES.items())
def test_an_unsupported_construct_has_a_remedy(text, remedy, inputs):
    assert_refused(inputs, text, f".*{remedy}")


@pytest.mark.parametrize(
    "text",
    [
        "select k in (select v from t) from t",
        "select (select v from t b where b.k = a.k) from t a",
        "select * from t a where k not in (select k from t b where b.v = a.v)",
        "select * from t a semi join t b on a.k = b.k",
        "select rank() over (order by s::bytea) from t",
        "select * from (select k from t fetch first 1 rows only)",
        "select k, k from t",
    ],
)
def test_a_correctable_error_gives_way_to_what_prevents_the_correction(text, inputs):
    unchecked = "select k + 1 from t union all by name select k + 1 from t"
    assert_refused(inputs, f"with u as ({unchecked}) {text}", ".*UNION BY NAME of a column without")


def test_the_errors_of_sqloxide_are_recognized():
    with pytest.raises(QueryError, match="nested too deeply"):
        checked_statements("select " + "(" * 60 + "1" + ")" * 60)
    with pytest.raises(QueryError, match=r"^invalid query: Expected"):
        checked_statements("create table a as select 1; select 1 from")
