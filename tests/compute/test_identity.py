"""Invariant: the identity of a function is equal in all processes, and changes with any value."""

import hashlib
import os
import subprocess
import sys
from argparse import Namespace
from functools import partial
from types import SimpleNamespace

import msgspec
import pytest

from laminar.compute.resume import pickle_digest
from laminar.compute.resume.identity import Identity

VALUES = [
    "argparse.Namespace(day=n)",
    "np.arange(100_000) * n",
    "np.asfortranarray(np.ones((300, 300)) * n)",
    "pa.table({'x': [n]})",
    "pc.field('day') == n",
    "pl.col('day') == n",
    "pl.DataFrame({'x': [n]})",
    "pd.DataFrame({'x': [n], 'y': ['a']})",
    "[0] * 30_000 + [n]",
    "{('a', n), ('b', 0), ('c', 0), ('d', 0)}",
    "{f'user{number}' for number in range(n, 2000)}",
    "{f'user{number}': number == n for number in range(2000)}",
    "[[(0,)] * 2000 + [n]] * 2",
    "{frozenset('abc'): n}",
    "re.compile(str(n))",
    "operator.itemgetter(n)",
    "Settings(n, {'a', 'b', 'c'})",
    "Colour(n)",
    "collections.namedtuple('Point', 'x')(n)",
    "Model(n).predict",
    "functools.partial(max, n)",
]

PROGRAM = f"""
import abc, argparse, collections, dataclasses, enum, functools, operator, re, typing
import numpy as np, pandas as pd, polars as pl, pyarrow as pa, pyarrow.compute as pc
from laminar.compute.resume.identity import Identity

@dataclasses.dataclass
class Settings:
    day: int
    tags: set

class Colour(enum.Enum):
    RED, BLUE = 1, 2

class Model(abc.ABC, typing.Generic[typing.TypeVar("T")]):
    def __init__(self, n): self.n = n
    def predict(self, x): return x in {{"a", "b", "c"}}

for text in {VALUES!r}:
    for n in (1, 2):
        value = eval(text)
        identity = Identity.deferred(lambda rows: value)()
        print(text, identity.code, identity.sent)
"""


def identity_of(function):
    return Identity.deferred(function)()


@pytest.mark.slow
@pytest.mark.fresh_processes
def test_each_value_counts_and_the_process_does_not():
    def identities(hash_seed, comment):
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        command = [sys.executable, "-c", comment + PROGRAM]
        return subprocess.check_output(command, env=environment, text=True).splitlines()

    first = identities("1", "")
    assert first == identities("2", "# a comment\n")
    assert len(set(first)) == 2 * len(VALUES)


@pytest.mark.slow
def test_only_the_variables_that_the_code_names_count(monkeypatch):
    function = len  # a module can have read the variable when it was imported
    monkeypatch.setenv("DAY", "monday")
    first = identity_of(function)
    monkeypatch.setenv("try_number".upper(), "2")  # the name must not occur in this module
    assert not list(identity_of(function).changes_since(first))
    monkeypatch.setenv("DAY", "tuesday")
    (change,) = identity_of(function).changes_since(first)
    assert "environment variable DAY" in change


def test_a_variable_counts_behind_a_large_table(monkeypatch):
    table = [*range(30_000), ["run_date".upper()]]
    monkeypatch.setenv(table[-1][0], "monday")
    assert table[-1][0] in identity_of(lambda rows: table).environment


@pytest.mark.slow
@pytest.mark.parametrize("package", ["pricing", ""])
def test_an_edited_module_counts_before_it_is_imported(package, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    rates = tmp_path / "pricing/tables/rates.py"
    rates.parent.mkdir(parents=True)
    rates.write_text("RATE = 1")
    (tmp_path / "pricing/rules.py").write_text(f"from {package}.tables.rates import RATE")
    (tmp_path / "daily_job.py").write_text("def f():\n    from pricing.rules import RATE")
    function = __import__("daily_job").f
    try:
        first = identity_of(function)
        rates.write_text("RATE = 2")
        (change,) = identity_of(function).changes_since(first)
    finally:
        del sys.modules["daily_job"]
    assert change == "the module pricing.tables.rates has changed"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "statement"),
    [
        ("levies", "import {}"),
        ("tariffs.rates", "import {}"),
        ("tariffs.rates", "from tariffs import rates"),
        ("levies", "__import__('{}')"),
        ("tariffs.rates", "importlib.import_module('{}')"),
    ],
)
def test_a_module_counts_that_only_a_notebook_cell_names(module, statement, tmp_path, monkeypatch):
    (file := tmp_path / f"{module.replace('.', '/')}.py").parent.mkdir(exist_ok=True)
    file.write_text("RATE = 1")
    monkeypatch.syspath_prepend(tmp_path)
    sys.path.append(None)  # as from an unset variable
    exec(f"def f(): {statement.format(module)}", cell := {"__name__": "__main__"})
    first = identity_of(cell["f"])
    file.write_text("RATE = 2")
    (change,) = identity_of(cell["f"]).changes_since(first)
    assert change == f"the module {module} has changed"


def test_an_expanded_variable_counts(monkeypatch):
    names = {"load_day".upper(), "load_hour".upper()}
    for name in names:
        monkeypatch.setenv(name, "1")
    identity = identity_of(lambda rows: os.path.expandvars("$LOAD_DAY/${LOAD_HOUR}"))
    assert names <= identity.environment.keys()


class Member:
    def __init__(self, group):
        self.group = group
        group.add(self)


@pytest.mark.slow
def test_a_set_that_its_members_refer_to_has_a_digest():
    group = set()
    members = [Member(group) for _ in range(2000)]
    first, second = (identity_of(lambda rows: members) for _ in range(2))
    assert first == second


def test_the_arguments_that_release_0_6_stored_with_a_resume_flag_still_match(monkeypatch):
    monkeypatch.setattr(sys, "argv", ["job.py", "--resume"])
    now = identity_of(len)
    stored = hashlib.blake2b(b"['--resume']", digest_size=8).hexdigest()
    assert not list(now.changes_since(msgspec.structs.replace(now, arguments=stored)))


@pytest.mark.parametrize("earlier", [None, False, True])
@pytest.mark.parametrize("later", [None, False, True])
def test_the_value_of_a_parsed_resume_flag_is_ignored(earlier, later, monkeypatch):
    def identity(flag, day=1):
        words = {None: [], False: ["--no-resume"], True: ["--resume"]}[flag]
        monkeypatch.setattr(sys, "argv", ["job.py", *words])
        return identity_of(partial(max, Namespace(resume=flag, day=day)))

    stored, other_day = identity(earlier), identity(earlier, day=2)
    assert not list(identity(later).changes_since(stored))
    assert list(identity(later).changes_since(other_day))
    with monkeypatch.context() as release_0_6:
        release_0_6.setattr(pickle_digest, "_has_resume_flag", lambda _: False)
        stored = identity(later)
    assert not list(identity(later).changes_since(stored))


def test_no_argument_or_value_is_stored(monkeypatch):
    monkeypatch.setattr(sys, "argv", ["job.py", "hunter2"])
    settings = SimpleNamespace(password="hunter2")
    assert b"hunter2" not in msgspec.json.encode(identity_of(lambda rows: settings))
