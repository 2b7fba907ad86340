"""The examples in the docs run, and their links resolve."""

import os
import re
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest

import laminar
from docs.generate_reference import public_names
from tests.compat.releases import RELEASES
from tests.page_examples import complete_programs, examples, missing_lines, run_examples
from tests.test_examples import ENVIRONMENT

ROOT = Path(__file__).parent.parent
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
PROJECT_PAGES = [ROOT / "CONTRIBUTING.md", ROOT / "SECURITY.md"]


def programs():
    for page in PAGES:
        for number, code in complete_programs(page).items():
            yield pytest.param(code, id=f"{page.name}-{number}")


@pytest.mark.parametrize("code", list(programs()))
@pytest.mark.slow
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


@pytest.mark.nightly
@pytest.mark.parametrize("page", list(filter(examples, PAGES)), ids=lambda page: page.name)
def test_marked_examples_run_in_order(page, tmp_path):
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    run_examples(page, tmp_path, ENVIRONMENT | {"PATH": path})


def test_each_step_of_the_tutorial_shows_its_output():
    steps = examples(ROOT / "docs" / "tutorial.md")
    assert all(shown for *_, shown in steps)
    assert "SIGKILL" in steps[-1][1]


def test_each_option_of_the_commands_is_listed_once():
    rows = re.findall(r"(?m)^\| `--.*", (ROOT / "docs/reference/commands.md").read_text())
    assert len(rows) == len(set(rows)) > 50


def test_shown_output_is_compared_line_by_line():
    printed = "progress\n  7 rows in 0.3 s\na.b"
    assert missing_lines("7  rows in …\n\n8 rows in …\n7 rows\na.*", printed) == [
        "8 rows in …",
        "7 rows",
        "a.*",
    ]


@cache
def anchors(page):
    prose = re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)
    headings = re.findall(r"^#+ (.*)", prose, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize(
    "page", [ROOT / "CHANGELOG.md", *PROJECT_PAGES, *PAGES], ids=lambda page: page.name
)
def test_links_to_pages_and_headings_resolve(page):
    for path, anchor in re.findall(r"\]\(([^)#:]*\.md)?(?:#([^)]+))?\)", page.read_text()):
        target = page.parent / path if path else page
        assert target.exists(), f"{page.name} points at {path}"
        assert not anchor or anchor in anchors(target), f"{page.name} points at {path}#{anchor}"


@pytest.mark.parametrize("page", [*PROJECT_PAGES, *PAGES], ids=lambda page: page.name)
def test_only_the_changelog_names_an_earlier_release(page):
    text = page.read_text()
    assert not [commit for commit in RELEASES if commit[:7] in text]


@pytest.mark.skipif(not (ROOT / "laminar").exists(), reason="the sources are not here")
def test_the_manual_stays_short():
    """To add a page, shorten another."""
    assert sum(len(page.read_text().split()) for page in (ROOT / "docs").rglob("*.md")) <= 105_000


def test_the_architecture_has_the_layers_and_the_imports_of_the_code():
    rows = re.findall(
        r"^\|[^|]*\| `(\w+)` \|[^|]*\|([^|]*)\|$",
        (ROOT / "docs/architecture.md").read_text(),
        re.MULTILINE,
    )
    shown = {package: set(re.findall(r"`(\w+)`", imports)) for package, imports in rows}
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    layers = re.findall(
        r"\w+", " ".join(settings["tool"]["importlinter"]["contracts"][0]["layers"])
    )
    assert list(shown) == layers[: layers.index("net") + 1]
    for package, imports in shown.items():
        files = Path(laminar.__file__).with_name(package).rglob("*.py")
        text = "\n".join(file.read_text() for file in files)
        found = re.findall(r"^ *(?:from|import) laminar(?:\.| import )(\w+)", text, re.MULTILINE)
        assert imports == set(found) & shown.keys() - {package}, package


def test_the_api_page_lists_each_public_name_once():
    page = (ROOT / "docs/reference/api.md").read_text()
    listed = re.findall(r"^\.\. auto(?:class|function|data):: laminar\.(.+)$", page, re.MULTILINE)
    assert listed[0] == "Node"
    assert sorted(listed) == sorted(public_names())


def test_the_page_on_installing_names_every_extra():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"][
        "optional-dependencies"
    ]
    cells = re.findall(r"^\| (`.*?`) \|", (ROOT / "docs/install.md").read_text(), re.MULTILINE)
    assert set(re.findall(r"\w+", " ".join(cells))) == extras.keys()
