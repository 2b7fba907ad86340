"""No message or page sends a user to a package index for Laminar, which is on none."""

import re
import shlex
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

import laminar
from laminar.support.extras import install_command

ROOT = Path(__file__).parents[2]
EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]


@pytest.mark.parametrize("extra", EXTRAS)
def test_the_command_names_the_requirements_of_the_extra(extra):
    pip, install, *named = shlex.split(install_command(extra))
    assert (pip, install) == ("pip", "install")
    assert set(map(Requirement, named)) == {Requirement(it.split(";")[0]) for it in EXTRAS[extra]}


def test_without_an_installation_the_command_is_for_a_clone(monkeypatch):
    def missing(name):
        raise metadata.PackageNotFoundError(name)

    monkeypatch.setattr(metadata, "requires", missing)
    assert install_command("sql") == "pip install '.[sql]' in a clone of Laminar"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("package", "missing", "extra"),
    [
        ("laminar.flow.kafka", "confluent_kafka", "kafka"),
        ("laminar.cluster.etcd", "httpx2", "etcd"),
    ],
)
def test_an_import_that_lacks_its_extra_gives_the_command(package, missing, extra):
    program = f"import sys; sys.modules[{missing!r}] = None; import {package}"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    assert "ModuleNotFoundError" in done.stderr
    assert done.stderr.endswith(f"{install_command(extra)}\n")


def test_laminar_is_never_installed_by_name_alone():
    files = [*Path(laminar.__file__).parent.rglob("*.py"), *ROOT.glob("*.md")]
    files += [*(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.py")]
    by_name = re.compile(r"""install ['"]?laminar(?![^ ]* @ )""")
    assert [file.name for file in files if by_name.search(file.read_text())] == []
