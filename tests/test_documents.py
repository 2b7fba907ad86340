"""The examples in the docs run, and their links and paths exist."""

import os
import pkgutil
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compat.releases import RELEASES
from tests.test_examples import ENVIRONMENT

ROOT = Path(__file__).parent.parent
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]


def programs():
    for page in PAGES:
        for number, code in enumerate(
            re.findall(r"(?<!-->\n)```python\n(.*?)```", page.read_text(), re.DOTALL)
        ):
            if "anyio.run(" in code:
                yield pytest.param(code, id=f"{page.name}-{number}")


@pytest.mark.parametrize("code", list(programs()))
def test_complete_programs_run_unmodified(code):
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", code],
        capture_output=True,
        text=True,
        timeout=60,
        env=ENVIRONMENT,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout


def marked_blocks(page):
    return re.findall(r"<!-- test -->\s*```(\w+)\n(.*?)```", page.read_text(), re.DOTALL)


@pytest.mark.nightly
@pytest.mark.parametrize("page", list(filter(marked_blocks, PAGES)), ids=lambda page: page.name)
def test_marked_examples_run_in_order(page, tmp_path):
    """Each block after ``<!-- test -->`` is a program; those of a page share one folder."""
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    interpreters = {"python": [sys.executable], "bash": ["bash", "-euo", "pipefail"]}
    (tmp_path / "work").mkdir()
    for language, code in marked_blocks(page):
        (tmp_path / "example.py").write_text(code)
        done = subprocess.run(
            [*interpreters[language], tmp_path / "example.py"],
            capture_output=True,
            text=True,
            cwd=tmp_path / "work",
            env=ENVIRONMENT | {"PATH": path},
            check=False,
        )
        assert done.returncode == 0, f"{code}\n{done.stderr}"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_links_to_pages_resolve(page):
    for target in re.findall(r"\]\(([^)#]+)[^)]*\)", page.read_text()):
        if "://" not in target and (page.parent / target).suffix == ".md":
            assert (page.parent / target).exists(), f"{page.name} points at {target}"


def sources():
    folders = ("laminar", "tests", "fuzz", "benchmarks", "examples")
    return {f"/{path.relative_to(ROOT)}" for name in folders for path in (ROOT / name).rglob("*")}


@pytest.mark.skipif(not (ROOT / "laminar").exists(), reason="the sources are not here")
@pytest.mark.parametrize("page", [ROOT / "CONTRIBUTING.md", *PAGES], ids=lambda page: page.name)
def test_mentioned_files_and_modules_exist(page):
    """Whole paths, and names of modules alone."""
    files = sources()
    for name in re.findall(r"`([\w./]+\.py|(?:laminar|tests|fuzz)/[\w./]+)`", page.read_text()):
        found = any(file.endswith("/" + name.rstrip("/")) for file in files)
        assert found, f"{page.name} names {name}"
    for name in re.findall(r"`(laminar(?:\.[a-z_]+)+)`", page.read_text()):
        path = "/" + name.replace(".", "/")
        assert {path, f"{path}.py"} & files or pkgutil.resolve_name(name)


def test_only_the_upgrade_page_names_the_commits_of_releases():
    naming = [it.name for it in PAGES if any(commit in it.read_text() for commit in RELEASES)]
    assert naming == ["upgrading.md"]
