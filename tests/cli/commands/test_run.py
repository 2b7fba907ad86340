import sys

import pytest

from laminar.cli.commands.run import load
from laminar.cli.main import main
from laminar.errors import ConfigError

JOB = """
from helper import SINK
from laminar import flow

job = flow.read(flow.batches(lambda start: [][start:])).write(SINK)
"""

SINK = "from laminar import flow\nSINK = flow.parquet({!r})\n"


@pytest.fixture(autouse=True)
def _restore_imports(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.delitem(sys.modules, "helper", raising=False)


def test_a_job_file_can_import_sibling_modules(tmp_path):
    (tmp_path / "helper.py").write_text(SINK.format(str(tmp_path / "out")))
    (tmp_path / "job.py").write_text(JOB)
    assert load(tmp_path / "job.py").last.operation.sink.path == str(tmp_path / "out")


def test_a_file_without_a_job_is_refused(tmp_path):
    (tmp_path / "job.py").write_text("jobs = 1\n")
    with pytest.raises(ConfigError, match="defines no job"):
        load(tmp_path / "job.py")


@pytest.mark.slow
def test_a_non_empty_output_is_refused_without_a_checkpoint(tmp_path, capsys):
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "precious").touch()
    (tmp_path / "helper.py").write_text(SINK.format(str(tmp_path / "out")))
    (tmp_path / "job.py").write_text(JOB)
    assert main(["run", str(tmp_path / "job.py"), "--store", str(tmp_path / "state")]) == 1
    (error,) = capsys.readouterr().err.splitlines()
    assert "is not empty" in error


def test_a_missing_job_file_is_named(capsys):
    assert main(["run", "nowhere.py"]) == 2
    assert "nowhere.py: No such file" in capsys.readouterr().err
