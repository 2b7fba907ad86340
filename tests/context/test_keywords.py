"""Editors, mypy and ``help()`` know the options that the functions take."""

import inspect
import pydoc
import re
import typing
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from mypy import api

import laminar

FUNCTIONS = [
    *(laminar.sql, laminar.map_partitions, laminar.map_batches),
    *(laminar.Context.__init__, laminar.Context.sql, laminar.Context.map_partitions),
]
ROWS = pa.table({"k": [1, 2, 3]})
PROGRAM = """\
import laminar
context = laminar.Context(workers=2, where={"t": "x > 1"})
context.sql("", time_zone="UTC", explain=False).read_all()
laminar.sql("", out="a", on="ray", sort_by=["x"]).rows
laminar.sql("", explain=True).splitlines()
context.map_partitions(print, ["t"], by="x", into="u", overwrite=True).rows
laminar.Context(wrokers=2)
context.sql("", workers=2)
laminar.sql("", memory_limit_bytes=[1])
laminar.map_partitions(print, {})
context.register("t", "a", where=1)
laminar.sql("", table="delta:t").rows
context.map_partitions(print, ["t"], by="x", table="delta:t").rows
"""


def options_of(function):
    return inspect.signature(function).parameters.keys() - {"self"}


@pytest.mark.parametrize("function", [*FUNCTIONS, laminar.Context.register])
def test_the_annotations_have_exactly_the_options(function):
    declared = set()
    for variant in typing.get_overloads(function) or [function]:
        hints = typing.get_type_hints(variant)
        [keywords] = typing.get_args(hints.pop("options"))
        declared |= {*hints, *keywords.__annotations__}
    assert declared - {"return"} == options_of(function)


@pytest.mark.parametrize("function", FUNCTIONS)
def test_help_explains_each_option(function):
    text = pydoc.getdoc(laminar.Context if function.__name__ == "__init__" else function)
    explained = {*re.findall(r"^(?:- )?``(\w+)``", text, re.MULTILINE)}
    assert options_of(function) - explained <= {"query", "function", "inputs", "data"}
    shown = pydoc.render_doc(function, renderer=pydoc.plaintext)
    assert max(map(len, shown.splitlines())) <= 110


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_mypy_reports_the_wrong_calls_alone(tmp_path, monkeypatch):
    monkeypatch.chdir(Path(__file__).parents[2])
    (path := tmp_path / "program.py").write_text(PROGRAM)
    report, *_ = api.run([str(path)])
    assert sorted(set(map(int, re.findall(r"program.py:(\d+): error", report)))) == [
        7,
        8,
        9,
        10,
        11,
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "arguments", "options"),
    [
        ("map_batches", (lambda batch: batch, ROWS), {"batch_rows": np.int64(2)}),
        ("map_partitions", (lambda t: t, {"t": ROWS}), {"by": np.str_("k")}),
        ("sql", ("select distinct k from t", {"t": ROWS}), {}),
    ],
)
def test_options_may_be_numpy_scalars(job, arguments, options, tmp_path):
    common = {"workers": np.int64(1), "partitions": np.int64(2), "sort_by": np.array(["k"])}
    getattr(laminar, job)(*arguments, out=tmp_path / "out", **common, **options)
    assert pq.read_table(tmp_path / "out").sort_by("k") == ROWS
