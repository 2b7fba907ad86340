"""A pinned installation resolves nothing, and its pins are complete."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from packaging.requirements import Requirement

from tests import pins
from tests.pins import ROOT

pytestmark = pytest.mark.skipif(not (ROOT / "Makefile").exists(), reason="the sources are not here")
needs_make = pytest.mark.skipif(not shutil.which("make"), reason="NOT TESTED without make")

PIN_FILES = sorted(ROOT.glob("requirements/*.txt"))
ENVIRONMENTS = [path.stem for path in PIN_FILES if path.stem not in ("build", "runtime")]
NO_RESOLUTION = {"--no-deps", "--no-build-isolation"}


def installations(script):
    """The arguments of each ``pip install`` and ``uv pip install``."""
    commands = re.findall(r"\bpip install ([^\n;&|]*)", script.replace("\\\n", " "))
    return [command.split() for command in commands]


def planned_installations(target, folder):
    """Those of ``make TARGET`` on a fresh machine."""
    environment = {"PATH": os.environ["PATH"]}  # without the flags of a make that runs the tests
    command = ["make", "--dry-run", f"VENV={folder}/venv", f"BUILD={folder}/build", target]
    return installations(subprocess.check_output(command, cwd=ROOT, env=environment, text=True))


def check_resolves_nothing(arguments):
    assert set(arguments) >= NO_RESOLUTION
    if "-r" in arguments:
        assert "--require-hashes" in arguments
    else:
        assert arguments[-2:] == ["--editable", "."]


@needs_make
@pytest.mark.parametrize("name", ENVIRONMENTS)
def test_an_environment_gets_the_build_tools_and_then_its_pins_without_resolving(name, tmp_path):
    commands = planned_installations(f"{tmp_path}/venv/{name}/.ready", tmp_path)
    sources = [arguments[-1] for arguments in commands[-3:]]
    assert sources == ["requirements/build.txt", f"requirements/{name}.txt", "."]
    for arguments in commands:
        check_resolves_nothing(arguments)


@needs_make
@pytest.mark.parametrize(("target", "name"), [("demo", "demo"), ("test", "dev")])
def test_a_command_of_the_readme_installs_only_its_pins(target, name, tmp_path):
    expected = planned_installations(f"{tmp_path}/venv/{name}/.ready", tmp_path)
    assert planned_installations(target, tmp_path) == expected


@pytest.mark.skipif(not (ROOT / "Dockerfile").exists(), reason="the sdist has no Dockerfile")
def test_the_image_gets_its_pins_without_resolving():
    pinned, _unpinned_extras = installations((ROOT / "Dockerfile").read_text())
    assert pinned[-1] == "/src/runtime.txt"
    check_resolves_nothing(pinned)


@pytest.mark.skipif(Path(sys.prefix).name != "dev", reason="needs the dev environment's metadata")
@pytest.mark.parametrize("name", ["build", "runtime", "demo", "dev"])
def test_the_pins_are_complete(name):
    """The dev environment has the packages of all four. If this fails, run `make requirements`."""
    assert pins.problems_of(name, Path(sys.prefix)) == []


DISTRIBUTIONS = [
    SimpleNamespace(name="msal", version="1.0", requires=["PyJWT[crypto]>=2"]),
    SimpleNamespace(
        name="PyJWT",
        version="2.1",
        requires=[
            'cryptography>=3; extra == "crypto"',
            'sphinx; extra == "docs"',
            'typing_extensions; python_version < "3"',
        ],
    ),
    SimpleNamespace(name="cryptography", version="3.0", requires=None),
]


@pytest.mark.parametrize(
    ("pinned", "problem"),
    [
        (["msal==1.0", "pyjwt==2.1", "cryptography==3.0"], None),
        (["pyjwt==2.1"], "dev.in requires msal, which is not pinned"),
        (["msal==1.0", "pyjwt==1.9"], "msal requires pyjwt>=2, but 1.9 is pinned"),
        (["msal==1.0", "pyjwt==2.2"], "pyjwt 2.2 is pinned, but not installed"),
        (
            ["msal==1.0", "pyjwt==2.1"],
            "pyjwt[crypto] requires cryptography>=3, which is not pinned",
        ),
        (
            ["msal==1.0", 'pyjwt==2.1; python_version < "3"'],
            "msal requires pyjwt>=2, which is not pinned",
        ),
    ],
)
def test_a_planted_gap_in_the_pins_is_found(pinned, problem):
    declared = {"dev.in": [Requirement("msal"), Requirement('enum34; python_version < "3"')]}
    found = pins.unmet_requirements(declared, map(Requirement, pinned), DISTRIBUTIONS)
    assert problem in found if problem else found == []
