"""Tables of PostgreSQL with policies, identities, partitions and defaults."""

import re
import uuid
from datetime import UTC, datetime

import pyarrow as pa
import pytest

from laminar.errors import OutputError
from tests.flow.staging.targets import POSTGRES, Database, Staging, on
from tests.postgres_server import PASSWORD

pytestmark = on(POSTGRES)


@pytest.fixture
def user(target):
    """The same database for a user with exactly the privileges that the guide lists."""
    name, database = f"writer_{uuid.uuid4().hex}", target.url.rpartition("/")[2]
    target.execute(
        f"CREATE USER {name} PASSWORD '{PASSWORD}'; REVOKE ALL ON DATABASE {database} FROM PUBLIC; "
        f"REVOKE ALL ON SCHEMA public FROM PUBLIC; CREATE TABLE t (k int PRIMARY KEY, v serial); "
        f"GRANT CONNECT, TEMPORARY ON DATABASE {database} TO {name}; "
        f"GRANT USAGE, CREATE ON SCHEMA public TO {name}; "
        f"GRANT SELECT, INSERT, UPDATE, DELETE ON t TO {name}; GRANT USAGE ON t_v_seq TO {name}"
    )
    return Database("postgres", target.url.replace("laminar:", f"{name}:"))


def follow(target, caught):
    target.execute(re.search(r"(ALTER TABLE|CREATE UNIQUE).*?(?=\. |$)", str(caught.value))[0])


def test_the_listed_privileges_suffice(target, user, tmp_path):
    staging = Staging(user.sink(key="k", deleted="gone"), tmp_path)
    staging.write(k=[1, 2], gone=[False, False])
    staging.write(k=[1], gone=[True])
    assert target.rows() == [(2, 2)]


@pytest.mark.parametrize("key", [None, "k"])
def test_a_policy_admits_or_rejects_each_row(target, user, tmp_path, key):
    target.execute(
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY small ON t USING (v < 9)"
    )
    staging = Staging(user.sink(key=key), tmp_path)
    staging.write(k=[1], v=[1])
    with pytest.raises(OutputError, match=r"row with k=3.*row-level security"):
        staging.write(k=[2, 3], v=[2, 9])
    target.execute("ALTER POLICY small ON t USING (true)")
    staging.commit()
    assert target.rows() == [(1, 1), (2, 2), (3, 9)]


def test_a_delete_that_no_policy_allows_is_rejected(target, user, tmp_path):
    target.execute(
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY everything ON t USING (true); "
        "CREATE POLICY keep ON t AS RESTRICTIVE FOR DELETE USING (k <> 2)"
    )
    staging = Staging(user.sink(key="k", deleted="gone"), tmp_path)
    staging.write(k=[1, 2], gone=[False, False])
    with pytest.raises(OutputError, match="k=2: no row-level security policy allows"):
        staging.write(k=[1, 2, 3], gone=[True] * 3)
    target.execute("DROP POLICY keep ON t")
    staging.commit()
    assert target.rows() == []


def test_a_table_whose_rows_may_be_hidden_does_not_count_as_emptied(target, user):
    assert not user.sink().table.has_rows()
    target.execute("INSERT INTO t VALUES (1); ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    assert user.sink().table.has_rows()


def test_rows_are_appended_through_a_view(target, staging):
    target.execute("CREATE TABLE base (k int); CREATE VIEW t AS SELECT * FROM base")
    staging().write(k=[1])
    assert target.rows() == [(1,)]


def test_an_identity_beside_the_key_is_copied_and_never_left_stale(target, staging):
    target.execute("CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY, k text UNIQUE, n int)")
    staging = staging(key="k", version="n")
    for id_, version in [(7, 1), (7, 3), (8, 2)]:
        staging.write(id=[id_], k=["a"], n=[version])
    assert target.rows() == [(7, "a", 3)]
    with pytest.raises(OutputError, match="identity column 'id' has another value") as caught:
        staging.write(id=[9], k=["a"], n=[4])
    follow(target, caught)
    staging.commit()
    assert target.rows() == [(9, "a", 4)]


PARTITIONED = (
    "CREATE TABLE t (k int, v int) PARTITION BY LIST ({}); "
    "CREATE TABLE middle PARTITION OF t DEFAULT PARTITION BY LIST ({}); "
    "CREATE {} TABLE leaf PARTITION OF middle DEFAULT"
)


@pytest.mark.parametrize(
    ("columns", "message"),
    [(("v", "k"), "by 'v'"), (("k", "v"), "by 'v'"), (("(k % 2)", "k"), "by an expression")],
)
def test_a_key_without_the_partition_columns_is_refused_by_the_plan(
    target, staging, columns, message
):
    target.execute(PARTITIONED.format(*columns, ""))
    with pytest.raises(OutputError, match=f"is partitioned {message}"):
        staging(key="k")


@pytest.mark.parametrize(
    ("statements", "name"),
    [
        (PARTITIONED.format("k", "k", ""), "t"),
        (PARTITIONED.format("k", "k", "UNLOGGED") + "; ALTER TABLE t ADD UNIQUE (k)", "t"),
        ("CREATE TABLE t (k int PRIMARY KEY DEFERRABLE, v int)", "t"),
        ("CREATE TABLE t (k int, v int); CREATE INDEX t_key ON t (v)", "t"),
        (f"CREATE TABLE {'t' * 63} (k int, v int)", "t" * 63),
    ],
)
def test_the_statement_that_an_error_suggests_is_a_remedy(target, staging, statements, name):
    target.execute(statements)
    with pytest.raises(OutputError) as caught:
        staging(table=name, key="k").write(k=[1], v=[1])
    follow(target, caught)
    staging = staging(table=name, key="k")
    for value in (1, 2):
        staging.write(k=[1], v=[value])
    assert target.execute(f"SELECT * FROM {name}") == [(1, 2)]


def test_a_long_column_name_is_refused_before_the_table_is_created(target, staging):
    staging = staging()
    with pytest.raises(OutputError, match="at most 63 bytes: rename"):
        staging.write({"é" * 32: [1]})
    staging.write({"é" * 31 + "e": [1]})
    assert target.rows() == [(1,)]


@pytest.mark.parametrize("key", [None, "k"])
def test_defaults_and_triggers_see_the_time_zone_of_the_database(target, staging, key):
    target.set("TimeZone = 'Asia/Tokyo'")
    target.execute(
        "CREATE TABLE t (k int PRIMARY KEY, at timestamptz, hour int, zone text DEFAULT "
        "current_setting('TimeZone')); CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS "
        "$$ BEGIN NEW.hour = extract(hour FROM NEW.at); RETURN NEW; END $$; "
        "CREATE TRIGGER note BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION note()"
    )
    staging(key=key).write(k=[1], at=pa.array([0], pa.timestamp("s")))
    assert target.rows() == [(1, datetime.fromtimestamp(0, UTC), 9, "Asia/Tokyo")]


def test_keys_that_only_the_server_takes_as_equal_fail_until_the_column_is_text(target, staging):
    target.execute("CREATE TABLE t (k inet PRIMARY KEY, v int)")
    staging = staging(key="k")
    with pytest.raises(OutputError, match="change the key columns to text"):
        staging.write(k=["::1", "0::1"], v=[1, 2])
    target.execute("ALTER TABLE t ALTER k TYPE text")
    staging.commit()
    assert target.rows() == [("0::1", 2), ("::1", 1)]


@pytest.mark.slow
@pytest.mark.parametrize("keys", [10**9, 10])
def test_rejected_rows_cost_the_same_each(target, tmp_path, monkeypatch, keys):
    """The work is the number of pages that the transaction has visited, catalogs included."""
    query, pages = "SELECT sum(pg_stat_get_xact_blocks_fetched(oid)) FROM pg_class", []
    for count in (500, 5000):
        name = f"t{count}"
        target.execute(f"CREATE TABLE {name} (k int PRIMARY KEY, v int CHECK (v % 11 > 0), s text)")
        staging = Staging(target.sink(name, key="k", rejected=tmp_path / "aside"), tmp_path / name)
        record = staging.sink.table._record

        def measure(connection, *arguments, record=record):
            pages.append(connection.execute(query).fetchone()[0])
            record(connection, *arguments)

        monkeypatch.setattr(staging.sink.table, "_record", measure)
        staging.write(k=[n % keys for n in range(count)], v=range(count), s=["s"] * count)
        expected = {n % keys: n for n in range(count) if n % 11}
        assert dict(target.execute(f"SELECT k, v FROM {name}")) == expected
    assert pages[1] < 15 * pages[0]
