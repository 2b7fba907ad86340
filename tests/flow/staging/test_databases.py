"""What is particular to SQLite and PostgreSQL."""

import random
import threading
import traceback
import uuid
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError, LaminarError, NewerFormatError, OutputError
from laminar.flow.staging.databases.table import SqlTable
from laminar.storage.cloud import retries
from tests.flow.staging.targets import POSTGRES, Staging, needs_postgres, on, on_databases, run
from tests.postgres_server import PASSWORD, Postgres

NOON, ID = datetime.fromisoformat("2025-01-02 12:00"), uuid.UUID(int=7)
TEXT = 'a,"b"\r\n\\.\n\\N'
VALUES = [
    # The column; its value in SQLite, and in PostgreSQL.
    (pa.array([True]), 1, True),
    (pa.array([2**32 - 1], pa.uint32()), 2**32 - 1, 2**32 - 1),
    (pa.array([0.1 + 0.2]), 0.1 + 0.2, 0.1 + 0.2),
    (pa.array([float("-inf")], pa.float16()), float("-inf"), float("-inf")),
    (
        pa.array([Decimal("-12345678901234567890.10")]),
        "-12345678901234567890.10",
        Decimal("-12345678901234567890.10"),
    ),
    (pa.array([""]), "", ""),
    (pa.array([TEXT], pa.string_view()), TEXT, TEXT),
    (pa.array([b"\0\xff\\"]), b"\0\xff\\", b"\0\xff\\"),
    (pa.array([ID.bytes], pa.uuid()), str(ID), ID),
    (pa.array([NOON.date()], pa.date64()), "2025-01-02", date(2025, 1, 2)),
    (pa.array([time(1, 2, 3)], pa.time32("s")), "01:02:03.000000", time(1, 2, 3)),
    (pa.array([NOON], pa.timestamp("ms")), "2025-01-02 12:00:00.000000", NOON),
    (
        pa.array([NOON], pa.timestamp("s", "+09:00")),
        "2025-01-02 12:00:00.000000Z",
        NOON.replace(tzinfo=UTC),
    ),
    (
        pa.array([timedelta(days=400)], pa.duration("s")),
        400 * 86_400 * 10**6,
        timedelta(days=400),
    ),
    (
        pa.array([{"é": [1, None], "b": b"a"}]),
        '{"é": [1, null], "b": "YQ=="}',
        {"é": [1, None], "b": "YQ=="},
    ),
    (pa.array([[("a", 1)]], pa.map_(pa.string(), pa.int8())), '{"a": 1}', {"a": 1}),
]


@on_databases
@pytest.mark.parametrize("key", [None, "k"])
def test_values_arrive_unchanged(target, staging, key):
    columns = {
        f"c{number}": pa.concat_arrays([column, pa.nulls(1, column.type)])
        for number, (column, _, _) in enumerate(VALUES)
    }
    staging(key=key).write(k=[1, 2], **columns)
    expected = [value[1 if target.kind == "sqlite" else 2] for value in VALUES]
    assert target.rows() == [(1, *expected), (2, *[None] * len(VALUES))]


@on(POSTGRES)
def test_postgres_parses_values_as_the_types_of_its_columns(target, staging):
    target.set("TimeZone = 'Asia/Tokyo'")
    target.execute(
        "CREATE TYPE mood AS ENUM ('glad'); CREATE TABLE t (k uuid PRIMARY KEY, mood mood, "
        "tags text[], doc jsonb, at timestamptz, note text, raw bytea, n int DEFAULT 4)"
    )
    row = {"mood": "glad", "tags": ['a"\\', None, "NULL"], "doc": '{"a": 1}', "at": NOON}
    row |= {"note": "é".encode(), "raw": "\\x00"}
    key = uuid.UUID(int=0xABC)
    staging = staging(key="k")
    for text in (str(key), str(key).upper()):
        staging.write(pa.RecordBatch.from_pylist([{"k": text, **row}]))
    at = NOON.replace(tzinfo=UTC)
    assert target.rows() == [(key, "glad", row["tags"], {"a": 1}, at, "é", b"\\x00", 4)]


@pytest.mark.parametrize(
    ("target", "declared", "values", "reason"),
    [
        ("sqlite", "REAL", [float("nan")], "NaN"),
        ("sqlite", "INTEGER", pa.array([2**63], pa.uint64()), "not in range"),
        ("sqlite", "TEXT", pa.array([1], pa.timestamp("ns")), "lose data"),
        ("sqlite", "TEXT", [[float("inf")]], "JSON"),
        ("sqlite", "INT NOT NULL ON CONFLICT IGNORE", pa.nulls(1, pa.int8()), "NOT NULL"),
        *(
            pytest.param("postgres", *case, marks=needs_postgres)
            for case in [
                ("int", [1.5], "column 'v': .*1.5"),
                ("varchar(2)", ["abc"], "too long"),
                ("text", ["a\0b"], "0x00"),
                ("bigint REFERENCES t DEFERRABLE INITIALLY DEFERRED", [5], "foreign key"),
            ]
        ),
    ],
    indirect=["target"],
)
def test_a_value_that_would_change_is_rejected(target, staging, declared, values, reason):
    target.execute(f"CREATE TABLE t (k BIGINT PRIMARY KEY, v {declared})")
    with pytest.raises(OutputError, match=f"rejects the row with k=1: .*{reason}"):
        staging(key="k").write(k=[1], v=values)


@on_databases
def test_keys_can_exchange_unique_values_within_a_commit(target, staging):
    target.execute("CREATE TABLE t (k BIGINT PRIMARY KEY, v TEXT UNIQUE)")
    staging = staging(key="k")
    staging.write(k=[1, 2], v=["a", "b"])
    staging.write(k=[1, 2, 1], v=["c", "a", "b"])
    assert target.rows() == [(1, "b"), (2, "a")]


@on_databases
@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ("k INT, v INT", "no primary key or unique index"),
        ("k INT, v INT, PRIMARY KEY (k, v)", "no primary key or unique index"),
        ("k INT PRIMARY KEY, v TEXT", "the versions in 'v', or compare them as text"),
    ],
)
def test_a_table_that_cannot_keep_the_last_change_is_refused(target, staging, columns, message):
    target.execute(f"CREATE TABLE t ({columns})")
    with pytest.raises(OutputError, match=message):
        staging(key="k", version="v").prepare([pa.record_batch({"k": [1], "v": [1]})])


@on_databases
def test_the_name_of_a_table_is_quoted(target, staging):
    name = table = 'Odd"; DROP TABLE t; -- %s'
    if target.kind == "postgres":
        target.execute('CREATE SCHEMA "Shop"')
        table = f"Shop.{name}"
    staging(table=table, key="k").write(k=[1])
    schema = '"Shop".' if target.kind == "postgres" else ""
    assert target.execute(f'SELECT k FROM {schema}"Odd""; DROP TABLE t; -- %s"') == [(1,)]


@on_databases
def test_rows_are_appended_once_if_a_commit_is_repeated(target, staging, monkeypatch):
    staging = staging()
    staging.checkpoint(pa.record_batch({"k": [1, 1, None]}))
    monkeypatch.setattr(staging.backlog, "mark_applied", lambda _: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        staging.commit()
    monkeypatch.undo()
    staging.write(k=[2])
    assert target.rows() == [(1,), (1,), (2,), (None,)]


@on_databases
def test_a_reader_sees_no_part_of_a_commit(target, staging, monkeypatch):
    staging, seen, record = staging(key="k"), [], SqlTable._record
    staging.write(k=[1], v=[1])

    def read_and_record(*arguments):
        seen.append(target.rows())
        record(*arguments)

    monkeypatch.setattr(SqlTable, "_record", read_and_record)
    staging.write(k=[1, 2], v=[2, 2])
    assert (seen, target.rows()) == ([[(1, 1)]], [(1, 2), (2, 2)])


@on(POSTGRES)
def test_a_paused_committer_does_not_block_its_successor(target, staging, monkeypatch):
    staging, record = staging(), SqlTable._record
    staging.checkpoint(pa.record_batch({"k": [1]}))

    def pause_in_the_transaction(*arguments):
        monkeypatch.undo()
        staging.epoch += 1
        staging.commit()
        record(*arguments)

    monkeypatch.setattr(SqlTable, "_record", pause_in_the_transaction)
    staging.commit()
    assert target.rows() == [(1,)]


@pytest.mark.parametrize(
    "moment", [pytest.param(it, marks=needs_postgres) for it in ("before", "after")]
)
def test_a_commit_survives_a_crash_of_the_server(tmp_path, monkeypatch, moment):
    import psycopg

    execute = psycopg.Connection.execute
    with Postgres() as server:
        staging = Staging(flow.database(server.url(), "t"), tmp_path)
        staging.checkpoint(pa.record_batch({"k": [1, 2]}))
        restart = threading.Timer(0.3, server.start)

        def crash_at_commit(connection, statement, *values):
            if statement == "COMMIT":
                monkeypatch.undo()
                if moment == "after":
                    execute(connection, statement)
                server.crash()
                restart.start()
            return execute(connection, statement, *values)

        monkeypatch.setattr(psycopg.Connection, "execute", crash_at_commit)
        staging.commit()
        restart.join()
        with closing(psycopg.connect(server.url())) as connection:
            assert connection.execute("SELECT k FROM t ORDER BY k").fetchall() == [(1,), (2,)]


@on(POSTGRES)
def test_a_user_needs_no_privilege_to_create_tables(target, staging, tmp_path):
    staging(key="k").write(k=[1])
    user = f"writer_{uuid.uuid4().hex}"
    target.execute(
        f"CREATE USER {user} PASSWORD '{PASSWORD}'; "
        f"GRANT SELECT, INSERT, UPDATE, DELETE ON t, _laminar_commits TO {user}"
    )
    sink = flow.database(target.url.replace("laminar:", f"{user}:"), "t", key="k")
    run(
        flow.read(flow.batches(lambda start: [pa.record_batch({"k": [2]})][start:])).write(sink),
        tmp_path / "other",
    )
    assert target.rows() == [(1,), (2,)]


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://ada:hunter2@127.0.0.1:1/shop",
        "postgres://127.0.0.1:1/shop?user=ada&password=hunter2&sslpassword=hunter2",
        "postgresql+psycopg://ada:hunter2%40@127.0.0.1:1",
        "postgresql://ada:x@hunter2@127.0.0.1:1/shop",
        "postgresql://ada:1/hunter2@127.0.0.1:1/shop",
        "postgresql://ada:hunter2%zz@127.0.0.1:1/shop",
        "postgresql://127.0.0.1:1/shop?password=x&hunter2",
        "postgresql:/ada:hunter2@127.0.0.1:1/shop",
        "postgresql://ada@127.0.0.1:1/shop&password=hunter2",
        "mysql://ada:hunter2@127.0.0.1:1/shop",
        "host=127.0.0.1 port=1 password=hunter2",
    ],
)
def test_no_error_shows_a_password(url, monkeypatch):
    monkeypatch.setattr(retries, "FIRST_PATIENCE_S", 0.0)

    def plan():
        sink = flow.database(url, "t")
        assert "hunter2" not in f"{sink} {sink!r}"
        sink.planned(resuming=False)

    with pytest.raises(LaminarError) as caught:
        plan()
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


@on(POSTGRES)
def test_the_password_reaches_no_store_or_event(target, tmp_path, capfd):
    rows = flow.read(flow.batches(lambda start: [pa.record_batch({"k": [1, None]})][start:]))
    with pytest.raises(LaminarError, match="k=None") as caught:
        run(rows.write(target.sink(key="k")), tmp_path)
    events = run(rows.write(target.sink(key="k", rejected=tmp_path / "aside")), tmp_path)
    assert "set 1 rows aside" in events
    stored = b"".join(file.read_bytes() for file in tmp_path.rglob("*") if file.is_file())
    assert PASSWORD not in f"{events}{caught.value}{capfd.readouterr()}{stored}"


def test_a_sqlite_file_has_a_path_or_a_url(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    for url in ["a/b?#%.db", "sqlite:///c.db", f"sqlite:///{tmp_path}/d.db", "~/e.db"]:
        flow.database(url, "t").planned(resuming=False)
    assert sorted(file.name for file in tmp_path.rglob("*.db")) == [
        "b?#%.db",
        "c.db",
        "d.db",
        "e.db",
    ]
    with pytest.raises(ConfigError, match="path of a SQLite file"):
        flow.database(":memory:", "t")


@on(POSTGRES)
def test_a_delete_does_not_cascade_to_a_row_that_has_moved_on(target, staging):
    target.execute("CREATE TABLE t (k INT PRIMARY KEY, parent INT REFERENCES t ON DELETE CASCADE)")
    staging = staging(key="k", deleted="gone")
    staging.write(k=[1, 2, 3, 4], parent=[None, 1, None, 2], gone=[False] * 4)
    staging.write(k=[2, 1], parent=[3, None], gone=[False, True])
    assert target.rows() == [(2, 3), (3, None), (4, 2)]


@on_databases
def test_a_key_can_take_the_unique_value_of_a_deleted_one(target, staging):
    target.execute("CREATE TABLE t (k INT PRIMARY KEY, v TEXT UNIQUE)")
    staging = staging(key="k", deleted="gone")
    staging.write(k=[1], v=["a"], gone=[False])
    staging.write(k=[1, 2], v=[None, "a"], gone=[True, False])
    assert target.rows() == [(2, "a")]


@pytest.mark.parametrize(
    ("target", "statements", "value", "message"),
    [
        ("sqlite", "TABLE t (k INT PRIMARY KEY, v, s TEXT)", Decimal(1), "would misorder"),
        *(
            (
                "sqlite",
                f"TABLE t AS SELECT 1 k, {first} v, '' s UNION ALL SELECT 2, {second}, ''",
                value,
                "rewrite the column",
            )
            for first, second, value in [
                ("NULL", "'2025-01-02T08:00:00'", NOON),
                ("'2025-01-02 08:00:00.000000'", "1735804800", NOON),
                ("1", "''", 5),
            ]
        ),
        *(
            pytest.param(
                "postgres",
                f"{table} t (k INT PRIMARY KEY, v {declared}, s TEXT)",
                value,
                message,
                marks=needs_postgres,
            )
            for table, declared, value, message in [
                ("UNLOGGED TABLE", "int", 1, "SET LOGGED"),
                ("TABLE", "time", NOON, "would misorder"),
                ("TABLE", "bigint", NOON, "would misorder"),
                ("TABLE", "int GENERATED ALWAYS AS (k) STORED", 1, "generated column"),
            ]
        ),
    ],
    indirect=["target"],
)
def test_a_table_that_would_change_values_is_refused_before_a_checkpoint(
    target, staging, statements, value, message
):
    target.execute(f"CREATE {statements}")
    with pytest.raises(OutputError, match=message):
        staging(key="k", version="v").prepare(
            [pa.record_batch({"k": [1], "v": [value], "s": ["007"]})]
        )


@on("sqlite")
def test_the_error_of_a_function_in_an_index_names_its_row(target, staging):
    target.execute("CREATE TABLE t (k INT PRIMARY KEY, v TEXT)")
    target.execute("CREATE INDEX names ON t (json_extract(v, '$.name'))")
    with pytest.raises(OutputError, match="row with k=2: malformed JSON"):
        staging(key="k").write(k=[1, 2], v=["{}", "{"])


@on("sqlite")
def test_progress_ignores_the_case_of_a_name_as_sqlite_does(target, staging):
    staging().write(k=[1])
    assert target.sink("T").table.recorded("laminar.0123456789abcdef") == 2


@on_databases
@pytest.mark.parametrize("seed", range(4))
def test_changes_that_were_valid_in_their_order_are_valid_from_several_workers(
    target, staging, seed
):
    rng, emails, workers = random.Random(seed), {}, [[], [], []]
    target.execute("CREATE TABLE t (k INT PRIMARY KEY, email INT UNIQUE)")
    staging = staging(key="k", deleted="gone")
    for _ in range(3):
        for key in rng.choices(range(9), k=25):
            free = set(range(12)) - set(emails.values())
            emails[key] = rng.choice([None, *sorted(free)])
            workers[key % 3].append({"k": key, "email": emails[key], "gone": emails[key] is None})
        schema = pa.schema({"k": pa.int64(), "email": pa.int64(), "gone": pa.bool_()})
        shares = ([pa.RecordBatch.from_pylist(rows, schema)] for rows in workers)
        staging.backlog.add(staging.prepare(*shares))
        staging.commit()
        assert dict(target.rows()) == {k: v for k, v in emails.items() if v is not None}
        workers = [[], [], []]


@on_databases
def test_a_lasting_conflict_is_rejected(target, staging):
    target.execute("CREATE TABLE t (k INT PRIMARY KEY, v TEXT UNIQUE)")
    with pytest.raises(OutputError, match=r"(?i)row with k=3: .*unique"):
        staging(key="k").write(k=[1, 2, 3], v=["a", "b", "a"])


@on("sqlite")
def test_a_key_whose_timestamps_gain_a_zone_is_refused(target, staging):
    batches = [pa.record_batch({"k": [key]}) for key in (NOON, NOON.replace(tzinfo=UTC))]
    with pytest.raises(OutputError, match=r"column 'k' .* changes its type"):
        staging(key="k").prepare(batches)
    assert target.rows() == []


@on_databases
def test_commit_records_without_a_version_are_continued(target, staging):
    first = staging()
    first.write(k=[1])
    target.execute("DELETE FROM _laminar_commits WHERE table_name = ''")
    first.write(k=[2])
    first.sink = staging().sink
    first.write(k=[3])
    assert target.rows() == [(1,), (2,), (3,)]
    assert ("", "format", 1) in target.execute("SELECT * FROM _laminar_commits")


@on_databases
def test_commit_records_of_a_newer_version_are_refused(target, staging):
    running = staging()
    running.write(k=[1])
    target.execute("UPDATE _laminar_commits SET commit_id = 2 WHERE table_name = ''")
    for use in (staging, lambda: running.write(k=[2])):
        with pytest.raises(NewerFormatError, match="commit records format version 2"):
            use()
    assert target.rows() == [(1,)]


@on("sqlite")
def test_the_index_that_an_error_suggests_is_a_remedy(target, staging):
    target.execute("CREATE TABLE t (k INT)")
    with pytest.raises(OutputError) as caught:
        staging(key="k").write(k=[1])
    target.execute(str(caught.value).partition(": run ")[2])
    staging(key="k").write(k=[1, 1])
    assert target.rows() == [(1,)]
