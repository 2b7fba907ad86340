"""A new user installs the last commit as the docs say, and runs their examples elsewhere."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.page_examples import run_examples

ROOT = Path(__file__).parent.parent
PAGES = {"README.md": "laminar-work", "docs/tutorial.md": "laminar-tutorial"}
"""With the folder that each creates beside the clone."""
SOURCES = ("clone", "git URL", "wheel")
"""In the order of ``docs/install.md``."""

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]


def install_commands(page):
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    return [block for block in blocks if "pip install" in block]


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("page", PAGES)
def test_the_examples_of_a_page_run_as_pasted(page, source, tmp_path):
    ways = dict(zip(SOURCES, install_commands("docs/install.md"), strict=True))
    (setup,) = install_commands(page)
    assert ways["clone"] in setup
    clone, folder = tmp_path / "clone", tmp_path / PAGES[page]
    subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
    environment = {name: it for name, it in os.environ.items() if not name.startswith("PYTHON")}

    def with_path(programs):
        return environment | {"PATH": os.pathsep.join([str(programs), os.environ["PATH"]])}

    script = setup.replace(ways["clone"], ways[source])
    system = with_path(Path(sys.base_prefix, "bin"))
    subprocess.run(["bash", "-ec", script], cwd=clone, env=system, check=True)
    clone.rename(tmp_path / "gone")
    run_examples(ROOT / page, folder, with_path(folder / ".venv" / "bin"))
