"""Invariant: a finished job succeeds again exactly if it is unchanged, and has its output."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pyarrow.compute as pc
import pytest
from deltalake import DeltaTable

from laminar import NodeConfig, flow
from laminar.errors import ConfigError, OutputError
from laminar.flow.control import job_definition
from laminar.flow.control.job_definition import definition_of, edit_of
from tests.compat.releases import release
from tests.flow.interrupting import output

SCRIPT = """
import argparse, dataclasses, enum, functools, os, re
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from laminar import CsvOptions, flow

LEAST = 1
PASSWORD = "old"
RATES = {name: 1.5 for name in {"a", "b", "c", "d"}}
TABLE = pa.table({"id": range(500), "at": pa.array(range(500), pa.timestamp("ns"))})
WEIGHTS = np.arange(5000) * 2
PATTERN = re.compile("x+")
arguments = argparse.Namespace(offset=3, workers=2)

class Mode(enum.Enum):
    FAST = 1
    EXACT = 2

@dataclasses.dataclass(slots=True)
class Scale:
    factor: int
    def __call__(self, batch):
        return {"id": pc.multiply(batch["id"], self.factor), "at": batch["at"]}

@functools.cache
def helper(extra=4):
    return arguments.offset + extra + len(os.environ.get("REGION", ""))

def shift(by):
    def shifted(batch):
        "Adds."
        used = RATES, TABLE, WEIGHTS, PATTERN, PASSWORD, MODE  # a comment
        wanted = [n for n in batch["id"].to_pylist() if n >= LEAST and n not in {-1, -2}]
        return batch.sort_by(sorting="id").slice(by + helper(), len(wanted))
    return shifted

MODE = Mode.FAST
rows = flow.read(flow.files("in.csv", csv=CsvOptions(delimiter=",")))
rows = rows.filter(pc.field("id").isin(range(100))).map(Scale(10)).map(shift(0))
rows = rows.filter(lambda batch: pc.greater(batch["id"], 7)).event_time("at", lateness=5)
totals = rows.key_by("id").window(60).aggregate(n="count")
job = flow.combine(totals.write(flow.parquet("out")), rows.write(flow.parquet("all")))
"""
EDITS = [
    ("LEAST = 1", "LEAST = 2"),
    ("1.5", "2.5"),
    ('"id": range(500)', '"id": [*range(250), 0, *range(251, 500)]'),
    ("* 2", "* 3"),
    ("x+", "x*"),
    ("offset=3", "offset=4"),
    ("MODE = Mode.FAST", "MODE = Mode.EXACT"),
    ("FAST = 1", "FAST = 3"),
    ('re.compile("x+")', "np.floor"),
    ("pc.multiply", "pc.divide"),
    ("extra=4", "extra=5"),
    ("+ extra", "- extra"),
    ("n >= LEAST", "n > LEAST"),
    ("{-1, -2}", "{-1, -3}"),
    ("sorting=", "order="),
    ('delimiter=","', 'delimiter=";"'),
    ("in.csv", "other.csv"),
    ("range(100)", "range(101)"),
    ("Scale(10)", "Scale(11)"),
    ("shift(0)", "shift(1)"),
    (".map(shift(0))", ""),
    (".map(Scale(10)).map(shift(0))", ".map(shift(0)).map(Scale(10))"),
    ('"id"], 7)', '"id"], 8)'),
    ("lateness=5", "lateness=6"),
    ("window(60)", "window(30)"),
    ('n="count"', 'n=("id", "sum")'),
    ('parquet("out")', 'parquet("new")'),
    ('parquet("out")', 'delta("out")'),
    ('parquet("out")', 'parquet("out", partition_by="id")'),
    (', rows.write(flow.parquet("all"))', ""),
]
NO_EDITS = [
    ("# a comment", "# another"),
    ('"Adds."', ""),
    ("LEAST = 1", "\n\nUNUSED = 2\nLEAST = 1"),
    ('"old"', '"rotated"'),
    ("workers=2", "workers=3"),
    ('n="count"', 'n="count", name="totals"'),
    (
        'totals.write(flow.parquet("out")), rows.write(flow.parquet("all"))',
        'rows.write(flow.parquet("all")), totals.write(flow.parquet("out"))',
    ),
]


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in.csv").write_text("id\n1\n2\n3\n")


def load(text):
    file = Path(f"job-{len(list(Path().iterdir()))}.py").absolute()
    file.write_text(text)
    exec(compile(text, file, "exec"), script := {"__name__": "__main__"})
    return script["job"]


@pytest.mark.parametrize("runtime", [job_definition.runtime(), "another Python"])
def test_each_edit_is_noticed_and_nothing_else(runtime, monkeypatch):
    def is_edit(old, new):
        assert old in SCRIPT
        job = load(SCRIPT.replace(old, new))
        return edit_of(job, before, definition_of(job)) is not None

    before = definition_of(load(SCRIPT))
    monkeypatch.setattr(job_definition, "runtime", lambda: runtime)
    assert [change for change in EDITS if not is_edit(*change)] == []
    assert [change for change in NO_EDITS if is_edit(*change)] == []
    monkeypatch.setenv("UNRELATED", "1")
    assert not is_edit("", "")
    monkeypatch.setenv("REGION", "north")
    assert is_edit("", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    "value",
    [
        "pa.scalar(N, pa.timestamp('ns'))",
        "pa.array([[N]], pa.list_(pa.timestamp('ns')))",
        "pa.chunked_array([['a'], ['N']]).dictionary_encode()",
        "np.array([[N, 0], [0, 0]], 'datetime64[s]').T",
        "np.array([{'a': N}])",
        "__import__('pandas').DataFrame({'a': ['x']}, index=[N])",
        "__import__('polars').DataFrame({'a': ['N'], 'b': [[1]]})",
        "__import__('polars').col('a') > N",
        "{(n, 'a'): [n * N] for n in range(20_000)}",
        "{'a': N}.get",
        "[0, np.floor, np.ceil][N]",
        "__import__('configparser').ConfigParser({'a': 'N', 'format': '%(message)s'})",
        "functools.partial(max, N)",
        "(cycle := [N], cycle.append(cycle))",
    ],
)
def test_the_data_of_a_function_counts(value):
    script = SCRIPT.replace('re.compile("x+")', value)
    first, same, other = (
        definition_of(load(script.replace(value, value.replace("N", n)))) for n in "112"
    )
    assert first == same != other


def test_a_module_that_a_function_imports_counts(monkeypatch):
    monkeypatch.syspath_prepend(Path.cwd())
    job, definitions = load(SCRIPT.replace('"Adds."', "import rates")), []
    for text in ("RATE = 1", "RATE = 1  # a comment", "RATE = 2"):
        Path("rates.py").write_text(text)
        definitions.append(definition_of(job))
    assert definitions[0] == definitions[1] != definitions[2]


def test_the_stored_digest_of_a_function_does_not_change():
    """The literal is a stored format, and the same in all versions of Python."""
    text = (
        "LIMITS = {'a': (1, 2.5), 'b': None}\n"
        "def job(batch, *, scale=2):\n"
        "    return [f'{n:>{scale}}' for n in batch[1:] if n in LIMITS and n not in {1, 2}]\n"
    )
    assert job_definition.digests_of(load(text)).portable == "8e152315a4fa293e"


@pytest.mark.slow
def test_the_definition_is_the_same_in_every_process():
    printing = "from laminar.flow.control.job_definition import *\nprint(definition_of(job))"
    Path("script.py").write_text(SCRIPT + printing)
    command, printed = [sys.executable, "script.py"], set()
    for seed in "12":
        printed.add(subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": seed}))
    assert len(printed) == 1


def run(least=1, sink=None, **options):
    rows = flow.read(flow.files("in.csv")).filter(pc.field("id") >= least)
    return flow.run(rows.write(sink or flow.parquet("out")), workers=1, **options)


@pytest.mark.slow
@pytest.mark.parametrize("available_now", [False, True])
def test_an_edited_job_is_refused_until_it_is_reverted_or_starts_over(available_now):
    run(available_now=available_now)
    with pytest.raises(ConfigError, match=r"filter is new or was edited.*Revert the change"):
        run(3, available_now=available_now)
    again = run(available_now=available_now)
    assert again.workers == 0 if available_now else again is None
    shutil.rmtree("out")
    with pytest.raises(OutputError, match="has already finished"):
        run(available_now=available_now)
    run(3, name="corrected")
    assert output(Path("out"))["id"].to_pylist() == [3]


@pytest.mark.slow
def test_a_standby_refuses_an_edited_job_too():
    run()
    with pytest.raises(ConfigError, match="was edited"):
        run(3, node=NodeConfig("a", voters=("a",), replica_folder="replica"))


def execute(statement):
    with closing(sqlite3.connect("out/shop.db")) as database, database:
        database.execute(statement)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("least", [1, 9])
@pytest.mark.parametrize("kind", ["parquet", "delta", "keyed", "database"])
def test_a_finished_job_is_refused_while_its_rows_are_missing(kind, least):
    Path("out").mkdir()
    sink, empty = {
        "parquet": (flow.parquet("out"), lambda: next(Path("out").glob("*.parquet")).unlink()),
        "delta": (flow.delta("out"), lambda: DeltaTable("out").delete()),
        "keyed": (flow.delta("out", key="id"), lambda: DeltaTable("out").delete()),
        "database": (flow.database("out/shop.db", "t"), lambda: execute("DELETE FROM t")),
    }[kind]
    run(least, sink)
    if least == 1:  # otherwise the job has no rows
        shutil.copytree("out", "backup")
        empty()
        for _ in ("emptied", "deleted"):
            with pytest.raises(OutputError, match="lacks rows that the job"):
                run(least, sink)
            shutil.rmtree("out")
            Path("out").mkdir()
        shutil.copytree("backup", "out", dirs_exist_ok=True)
    assert run(least, sink) is None


PROGRAM = """
import pyarrow.compute as pc
from laminar import flow
rows = flow.read(flow.files("in.csv")).filter(pc.field("id") >= 1)
rows = rows.map(lambda batch: {"id": pc.add(batch["id"], 1)})
totals = rows.key_by("id").at_end().aggregate(n="count")
job = flow.combine(
    totals.write(flow.database("shop.db", "t", key="id")),
    totals.write(flow.for_each_batch(lambda rows, commit: None)),
    rows.write(flow.parquet("out")),
)
"""


@pytest.mark.interop
def test_a_job_that_release_0_7_finished_succeeds_only_while_it_is_unchanged():
    release("778960c8").run("-c", PROGRAM + "flow.run(job, workers=1)")
    assert flow.run(load(PROGRAM)) is None
    for edit in [(">= 1", ">= 2"), ("pc.add", "pc.subtract"), ('"out"', '"new"'), ("None", "1")]:
        with pytest.raises(ConfigError, match="has already finished, and has changed"):
            flow.run(load(PROGRAM.replace(*edit)))
    shutil.rmtree("out")
    with pytest.raises(OutputError, match="lacks rows"):
        flow.run(load(PROGRAM))
