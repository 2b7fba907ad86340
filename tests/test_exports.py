"""The public surface: complete, documented, typed, and cheap to import."""

import gc
import importlib
import inspect
import re
import subprocess
import sys

import pytest

import laminar
from laminar import errors
from laminar.support.lazy_exports import Importing

HEAVY = (
    "aiohttp",
    "anyio",
    "msgpack",
    "numpy",
    "polars",
    "polars_hash",
    "prometheus_client",
    "pyarrow",
)


@pytest.mark.parametrize("name", laminar.__all__)
def test_every_export_exists_and_has_a_docstring(name):
    value = getattr(laminar, name)
    if inspect.isclass(value) or inspect.isfunction(value):
        assert inspect.getdoc(value), f"laminar.{name} has no docstring"
        assert value.__module__.startswith("laminar.")


def test_all_errors_are_public():
    defined = {
        name
        for name, value in vars(errors).items()
        if inspect.isclass(value) and issubclass(value, errors.LaminarError)
    }
    assert defined <= set(laminar.__all__)


def test_the_error_tree_in_the_docstring_matches_the_classes():
    drawn, above = {"LaminarError": "Exception"}, {0: "LaminarError"}
    for indent, name in re.findall(r"^    ([ │]*)[├└]── (\w+)", errors.__doc__ or "", re.MULTILINE):
        depth = len(indent) // 4 + 1
        drawn[name] = above[depth - 1]
        above[depth] = name
    defined = {
        value.__name__: value.__bases__[0].__name__
        for value in vars(errors).values()
        if inspect.isclass(value) and issubclass(value, errors.LaminarError)
    }
    assert drawn == defined


@pytest.mark.parametrize("package", ["laminar.shuffle", "laminar.cluster"])
def test_subpackage_exports_match_the_top_level(package):
    module = importlib.import_module(package)
    for name in module.__all__:
        assert getattr(module, name) is getattr(laminar, name)
    assert not hasattr(module, "nonsense")


def test_dir_lists_lazy_exports():
    assert set(laminar.__all__) <= set(dir(laminar))


def test_an_unknown_name_is_an_attribute_error():
    with pytest.raises(AttributeError, match="no attribute 'Shuffler'"):
        laminar.Shuffler  # noqa: B018


@pytest.mark.parametrize(
    "statement", ["import laminar", "import laminar; laminar.NodeId; laminar.ConfigError"]
)
def test_importing_loads_no_heavy_dependency(statement):
    program = f"{statement}; import sys; print(sorted(set(sys.modules) & {set(HEAVY)!r}))"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == "[]"


def test_overlapping_imports_leave_the_collector_enabled(monkeypatch):
    first = Importing()
    first.__enter__()

    def first_ends_meanwhile():
        first.__exit__()
        return False

    with monkeypatch.context() as patch:
        patch.setattr(gc, "isenabled", first_ends_meanwhile)
        with Importing():
            pass
    assert gc.isenabled()
