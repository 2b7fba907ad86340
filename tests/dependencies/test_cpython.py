"""Laminar recognises CPython's import machinery and frozen modules by their file names."""

import posixpath
import sys

import pytest

import laminar
from laminar.compute.resume.function_digest import digest_of


def test_a_warning_during_an_import_points_at_the_import_statement(tmp_path, monkeypatch):
    (tmp_path / "outdated.py").write_text(
        "from laminar.support.deprecation import deprecated\ndeprecated(__name__, 'use another')"
    )
    monkeypatch.setattr(laminar, "__path__", [*laminar.__path__, str(tmp_path)])
    with pytest.warns(DeprecationWarning, match="use another") as caught:
        exec(compile("import laminar.outdated", "program.py", "exec"), {})
    del sys.modules["laminar.outdated"], laminar.outdated
    assert caught[0].filename == "program.py"


def test_the_code_of_a_frozen_module_is_not_part_of_a_digest():
    def digest_of_caller(callee):
        return digest_of(lambda: callee("path"))

    assert digest_of_caller(posixpath.basename) == digest_of_caller(posixpath.dirname)
    assert digest_of_caller(lambda path: 1) != digest_of_caller(lambda path: 2)
