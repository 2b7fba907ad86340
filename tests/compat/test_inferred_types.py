"""Work begun by an earlier release continues with its files, file order and types."""

import subprocess
from collections import Counter
from datetime import datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow, run_shuffle
from tests.compat import programs
from tests.compat.generate import SLOW_WORKERS
from tests.compat.releases import release

pytestmark = pytest.mark.interop

MONTHS = range(1, 13)
KEYS = {
    "csv": (["TRUE", "FALSE"], pa.string()),
    "parquet": ([datetime(2031, 1, day) for day in (1, 2)], pa.timestamp("ns")),  # noqa: DTZ001
}


@pytest.fixture(params=KEYS)
def kind(request, tmp_path):
    """Writes the input. ``n`` counts the rows in the old, alphabetical order of the files."""
    keys, _ = KEYS[request.param]
    for index, month in enumerate(sorted(MONTHS, key=str)):
        path = tmp_path / f"in/month={month}/zip=00{month % 3}/x.{request.param}"
        path.parent.mkdir(parents=True)
        rows = pa.table({"n": range(8 * index, 8 * index + 8), "k": keys * 4})
        if request.param == "csv":
            pa.csv.write_csv(rows, path)
        else:
            pq.write_table(rows, path, use_deprecated_int96_timestamps=True, store_schema=False)
    return request.param


def check(out, kind, counts):
    found, partitions = Counter(), {}
    for path in out.rglob("*.parquet"):
        table = pq.read_table(path)
        assert (table["k"].type, table["zip"].type) == (KEYS[kind][1], pa.int32())
        for row in table.to_pylist():
            found[row["n"]] += 1
            assert partitions.setdefault((row["k"], row["zip"]), path.name[:10]) == path.name[:10]
    assert found == counts


def options(folder, **more):
    return {
        "data": f"{folder}/in",
        "out": f"{folder}/out",
        "by": ["k", "zip"],
        "workers": 1,
        **more,
    }


def test_append(kind, tmp_path):
    release("964ac68").run("-c", f"import laminar; laminar.run_shuffle(**{options(tmp_path)})")
    run_shuffle(**options(tmp_path), append=True)
    check(tmp_path / "out", kind, dict.fromkeys(range(96), 2))


def test_append_to_folders(kind, tmp_path):
    given = options(tmp_path, partition_by=["k", "zip"])
    release("964ac68").run("-c", f"import laminar; laminar.run_shuffle(**{given})")

    def places():
        return Counter((it.parent, it.name[:10]) for it in (tmp_path / "out").rglob("*.parquet"))

    before = places()
    run_shuffle(**given, append=True)
    assert places() == before + before


def stop_and_resume(old, given, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SLOW_WORKERS)
    stop = "save_every_s=0.01, on_progress=lambda it: it.rows_saved and os._exit(0)"
    subprocess.run(
        [*old.python, "-c", f"import laminar, os; laminar.run_shuffle(**{given}, {stop})"],
        env=old.environment | {"PYTHONPATH": f"{old.root}:{tmp_path}"},
        check=True,
    )
    assert any(note.startswith("resumed") for note in run_shuffle(**given, resume=True).notes)


def test_resume(kind, tmp_path):
    """Today's filter would also skip a folder that 964ac68 planned to read."""
    old, given = release("964ac68"), options(tmp_path, where="abs(month) <> 1")
    stop_and_resume(old, given, tmp_path)
    check(tmp_path / "out", kind, dict.fromkeys(range(8, 96), 1))


START_FLOW = """
import pathlib, runpy, sys
from laminar import flow
programs, folder = runpy.run_path(sys.argv[1]), pathlib.Path(sys.argv[2])
rows = flow.read(programs["Stalling"](flow.files(folder / "in")))
totals = rows.key_by("k", "zip").at_end().aggregate(total=("n", "sum"))
programs["_run_until"](totals.write(flow.parquet(folder / "out")), folder, 48)
"""


class Wrapped:
    """A user's source that delegates to a built-in one."""

    def __init__(self, source):
        for name in ("kind", "ordered", "planned", "splits", "read"):
            setattr(self, name, getattr(source, name))


def test_flow_checkpoint(kind, tmp_path):
    release("964ac68").run("-c", START_FLOW, programs.__file__, tmp_path)
    source = flow.files(tmp_path / "in")
    rows = flow.read(Wrapped(source) if kind == "csv" else source)
    totals = rows.key_by("k", "zip").at_end().aggregate(total=("n", "sum"))
    flow.run(totals.write(flow.parquet(tmp_path / "out")), workers=1, store=tmp_path / "state")
    expected = Counter()
    for n in range(96):
        expected[KEYS[kind][0][n % 2], sorted(MONTHS, key=str)[n // 8] % 3] += n
    found = pq.read_table(tmp_path / "out").to_pylist()
    assert sorted(((it["k"], it["zip"]), it["total"]) for it in found) == sorted(expected.items())


@pytest.fixture
def changed(tmp_path):
    """Input that d677ae3 read with other rows, values and types: 96 rows, all of day 0."""
    for index in range(12):
        path = tmp_path / f"in/day={index + 1}/x.csv"
        path.parent.mkdir(parents=True)
        stamps = ("2026-01-02 10:00:00", "2026-01-02T10:00:00")
        lines = (f"{n},0,{stamps[n % 2]}\n" for n in range(8 * index, 8 * index + 8))
        path.write_text("n,day,late\n" + "".join(lines))
    path.with_name("y.csv").symlink_to(path)
    return {"data": f"{tmp_path}/in", "out": f"{tmp_path}/out", "by": "n", "workers": 1}


def test_resume_run_of_0_2(changed, tmp_path):
    stop_and_resume(release("d677ae3"), changed, tmp_path)
    table = pq.read_table(tmp_path / "out").sort_by("n")
    assert table.schema == pa.schema({"n": pa.int64(), "day": pa.int64(), "late": pa.string()})
    assert table.select(["n", "day"]).to_pylist() == [{"n": n, "day": 0} for n in range(96)]


def test_flow_checkpoint_of_0_2(changed, tmp_path):
    start = START_FLOW.replace('"k", "zip"', '"day", "late"')
    release("d677ae3").run("-c", start, programs.__file__, tmp_path)
    rows = flow.read(flow.files(tmp_path / "in"))
    totals = rows.key_by("day", "late").at_end().aggregate(total=("n", "sum"))
    flow.run(totals.write(flow.parquet(tmp_path / "out")), workers=1, store=tmp_path / "state")
    assert pq.read_table(tmp_path / "out").sort_by("late").to_pylist() == [
        {"day": 0, "late": "2026-01-02 10:00:00", "total": sum(range(0, 96, 2))},
        {"day": 0, "late": "2026-01-02T10:00:00", "total": sum(range(1, 96, 2))},
    ]
