"""The instruments of the contests, on programs whose answer is known."""

import subprocess
import sys

import pytest

from benchmarks.contest import Contest, Contestant, Sample, run_contest
from benchmarks.inputs.files import cpu_seconds
from benchmarks.report import to_text

BURN = "import time\nwhile time.process_time() < 0.3: pass"
GRANDCHILD = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {BURN!r}], check=True)"


def test_cpu_seconds_include_grandchildren():
    def trial():
        subprocess.run([sys.executable, "-c", GRANDCHILD], check=True)
        return Sample(1.0)

    assert cpu_seconds(trial).value >= 0.3


@pytest.mark.parametrize(("share", "verdict"), [(0.6, "met"), (0.7, "MISSED")])
def test_ceilings_apply_only_to_our_contestants(share, verdict):
    group = [
        Contestant.from_trial(name, lambda: Sample(9.0, {"share": share}), ours=name == "a")
        for name in "ab"
    ]
    text = to_text(run_contest(Contest("", "s", False, [group], ceilings={"share": 0.6}), 1))
    (line,) = (line for line in text.splitlines() if "<=" in line)
    assert line == f"  a, share: {share:.2f} <= 0.6: {verdict}"
