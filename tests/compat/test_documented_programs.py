"""The programs in the previous release's manual and examples work with the current code."""

import ast
import os
import pkgutil
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compat.releases import PREVIOUS_RELEASE, git, release
from tests.page_examples import complete_programs, run_examples
from tests.test_examples import ENVIRONMENT

pytestmark = pytest.mark.nightly

UPGRADE_STEPS = {}
"""By the path of a page or an example: pairs of its text, and what the changelog's upgrade step
makes of that. Give each entry a comment with what users gain from the step."""

NEED_MORE = {
    "dask_join.py": "a Dask cluster",
    "ray_join.py": "a Ray cluster",
    "tpch_join.py": "the other two, which import it",
    "training_set.py": "a model",
    "verify_repartition.py": "the output of a job",
}
"""What these examples need. Instead of a run, the names that they use are checked."""


def paths_with(text, *pathspecs):
    found = git(PREVIOUS_RELEASE, "grep", "-lF", text, PREVIOUS_RELEASE, "--", *pathspecs)
    return [line.partition(":")[2] for line in found.decode().splitlines()]


EXAMPLES = [Path(path).name for path in paths_with("import", "examples/*.py")]


@pytest.fixture
def upgraded(tmp_path_factory):
    """Copies a file of the release, and applies the upgrade steps to it."""

    def upgraded(path):
        text = (release(PREVIOUS_RELEASE).root / path).read_text()
        for before, after in UPGRADE_STEPS.get(path, ()):
            assert before in text
            text = text.replace(before, after)
        (copy := tmp_path_factory.mktemp("release") / Path(path).name).write_text(text)
        return copy

    return upgraded


@pytest.fixture(scope="module")
def promised_output():
    """The pattern of what each example prints, from the release's own tests."""
    tests = git(PREVIOUS_RELEASE, "show", f"{PREVIOUS_RELEASE}:tests/test_examples.py")
    assignments = (it for it in ast.parse(tests).body if isinstance(it, ast.Assign))
    (prints,) = (it.value for it in assignments if ast.unparse(it.targets[0]) == "PRINTS")
    two_nodes = r"(\w+ has all orders of (ann: 53|bob: 21|cho: 34|dee: 2) in total\n){4}"
    return ast.literal_eval(prints) | {"two_nodes.py": two_nodes}


def output_of(*arguments, cwd):
    command = [sys.executable, "-W", "error", *arguments]
    done = subprocess.run(
        command, capture_output=True, text=True, cwd=cwd, env=ENVIRONMENT, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("page", paths_with("<!-- test -->", "README.md", "docs/*.md"))
def test_the_marked_examples_of_a_page_print_what_it_shows(page, upgraded, tmp_path):
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    run_examples(upgraded(page), tmp_path, ENVIRONMENT | {"PATH": path})


def test_the_other_complete_programs_of_the_manual_run(upgraded, tmp_path):
    pages = map(upgraded, paths_with("anyio.run(", "README.md", "docs/*.md"))
    programs = [code for page in pages for code in complete_programs(page).values()]
    assert programs
    for code in programs:
        assert output_of("-c", code, cwd=tmp_path), code


@pytest.mark.parametrize("name", [name for name in EXAMPLES if name not in NEED_MORE])
def test_an_example_prints_what_it_did(name, upgraded, promised_output, tmp_path):
    printed = output_of(upgraded(f"examples/{name}"), cwd=tmp_path)
    assert re.fullmatch(promised_output[name].lstrip("\n"), printed)


def test_the_names_in_the_other_examples_exist(upgraded):
    names = set()
    for example in NEED_MORE:
        for node in ast.walk(ast.parse(upgraded(f"examples/{example}").read_text())):
            if isinstance(node, ast.ImportFrom):
                names.update(f"{node.module}.{alias.name}" for alias in node.names)
            elif isinstance(node, ast.Attribute):
                names.add(ast.unparse(node))
    ours = [name for name in names if re.fullmatch(r"laminar(\.\w+)+", name)]
    assert ours
    for name in ours:
        pkgutil.resolve_name(name)
