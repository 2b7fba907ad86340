"""Runs the examples of a page as a reader does, and compares what they print."""

import re
import subprocess
import tempfile
from pathlib import Path

EXAMPLE = re.compile(
    r"<!-- test -->\s*```(\w+)\n(.*?)```(?:\s*<!-- output -->\s*```text\n(.*?)```)?", re.DOTALL
)
COMMANDS = {"python": ["python"], "bash": ["bash", "-euo", "pipefail"]}


def examples(page):
    """The language, code and output of each block after ``<!-- test -->``."""
    return EXAMPLE.findall(page.read_text())


def complete_programs(page):
    """The Python blocks that run an event loop and print, by their number."""
    # The marked examples of the guides write files, or print nothing.
    unmarked = "" if page.name == "README.md" else r"(?<!-->\n)"
    blocks = re.findall(rf"{unmarked}```python\n(.*?)```", page.read_text(), re.DOTALL)
    return {number: code for number, code in enumerate(blocks) if "anyio.run(" in code}


def missing_lines(shown, printed):
    """The lines of ``shown`` that were not printed. ``…`` is any text; spacing is ignored."""
    lines = [" ".join(line.split()) for line in printed.splitlines()]
    missing = []
    for line in filter(str.strip, shown.splitlines()):
        pattern = ".*".join(map(re.escape, " ".join(line.split()).split("…")))
        if not any(re.fullmatch(pattern, it) for it in lines):
            missing.append(line)
    return missing


def run_examples(page, folder, environment):
    """Each is a program, and all share ``folder``."""
    for language, code, shown in examples(page):
        with tempfile.TemporaryDirectory() as programs:
            (program := Path(programs, "example.py")).write_text(code)
            done = subprocess.run(
                [*COMMANDS[language], program],
                capture_output=True,
                text=True,
                cwd=folder,
                env=environment,
                check=False,
            )
        printed = f"{done.stdout}\n{done.stderr}"
        assert done.returncode == 0, f"{code}\n{printed}"
        assert not missing_lines(shown, printed), f"{code}\n{printed}"
