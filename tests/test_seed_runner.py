"""A simulator's command fails if a seed fails, or if its faults no longer fire."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
from tests.seed_runner import Simulator, run_simulator, seed_parser

def run(seed):
    assert seed != 7, "a row is missing"
    return {0: ["crash", "delay"], 10: ["crash"], 20: ["delay"]}.get(seed, [])

simulator = Simulator("simulate", run, run, ["crash"], {"delay": 0.2}, coverage_seeds_min=5)
raise SystemExit(run_simulator(simulator, seed_parser("").parse_args()))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        ("0 5 --jobs 2", 0, "5 seeds from 0: 0 failed"),
        ("6 9", 1, "repeat: simulate 7"),
        ("7", 1, "a row is missing"),
        ("10 15", 1, "fired too rarely: delay"),
        ("20 25", 1, "fired too rarely: crash"),
        ("20 24", 0, "4 seeds from 20: 0 failed"),
    ],
)
def test_the_exit_code_and_the_report(arguments, code, text):
    command = [sys.executable, "-c", PROGRAM, *arguments.split()]
    root = Path(__file__).parent.parent
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert done.returncode == code
    assert text in done.stdout + done.stderr
