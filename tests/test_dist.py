"""The sdist and the wheel that ``make dist`` has built are complete, and work once installed."""

import os
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

import laminar
from benchmarks import headlines, saved
from tests.page_examples import run_examples

ROOT = Path(__file__).parent.parent
DIST = os.environ.get("LAMINAR_TEST_DIST", "")
NAME = f"laminar_fabric-{laminar.__version__}"
SDIST = Path(DIST, f"{NAME}.tar.gz")
WHEEL = Path(DIST, f"{NAME}-py3-none-any.whl")
NOT_IN_SDIST = {".ci/run", ".dockerignore", "Dockerfile"}

pytestmark = pytest.mark.skipif(not DIST, reason="only `make dist` has the distributions")


def tracked_files(folder):
    listing = subprocess.check_output(["git", "ls-files", "-z", folder], cwd=ROOT, text=True)
    return set(listing.removesuffix("\0").split("\0"))


def test_the_sdist_has_the_tracked_files_and_no_others():
    with tarfile.open(SDIST) as archive:
        files = {name.removeprefix(f"{NAME}/") for name in archive.getnames()}
    assert files - {"PKG-INFO"} == tracked_files(".") - NOT_IN_SDIST


def test_the_wheel_has_the_tracked_package_and_its_metadata():
    with zipfile.ZipFile(WHEEL) as archive:
        files = set(archive.namelist())
    metadata = {name for name in files if name.startswith(f"{NAME}.dist-info/")}
    assert files - metadata == tracked_files("laminar")
    assert f"{NAME}.dist-info/licenses/LICENSE" in metadata


@pytest.mark.parametrize("name", headlines.TITLE_ENDINGS)
def test_the_figures_of_the_readme_are_from_this_version(name):
    """If not, run ``make bench BENCH_ARGS="--headlines --write-docs"``."""
    versions = {
        result.versions["Laminar"]
        for title, result in saved.load(ROOT / "benchmarks" / "results", name).items()
        if headlines.is_headline(name, title)
    }
    assert versions == {laminar.__version__}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("distribution", [SDIST, WHEEL], ids=["sdist", "wheel"])
def test_the_readme_runs_with_the_newest_dependencies(distribution, tmp_path):
    programs, folder = tmp_path / "venv" / "bin", tmp_path / "work"
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("PYTHON")
    }
    environment["PATH"] = os.pathsep.join([str(programs), os.environ["PATH"]])
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", programs.parent], check=True)
    pip = [sys.executable, "-m", "uv", "pip"]
    target = ["--quiet", "--python", programs / "python"]
    # The cache may have another build with the same version.
    package = ["--refresh-package", "laminar-fabric", f"{distribution}[sql]"]
    subprocess.run([*pip, "install", *target, *package], env=environment, check=True)
    subprocess.run([*pip, "check", *target], env=environment, check=True)
    folder.mkdir()
    run_examples(ROOT / "README.md", folder, environment)
