"""The instruments of the many-core contests, on programs whose answer is known."""

import subprocess
import sys

import pytest

from benchmarks import gil, release
from benchmarks.batch.cores import cpu_seconds
from benchmarks.contest import Contest, Contestant, Sample, run_contest
from benchmarks.errors import ChildError, PeerMissing
from benchmarks.report import to_text

WORKER = """
import hashlib, os, threading, time

def burn(work):
    until = time.thread_time() + 0.3
    while time.thread_time() < until:
        work()

def python():
    burn(lambda: sum(range(100_000)))

def native():
    burn(lambda block=bytes(8 << 20): hashlib.sha256(block))

def in_thread(work):
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()

if os.fork():
    raise SystemExit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def held_percent(program):
    def run(folder):
        (folder / "slow.py").write_text("import __main__; __main__.python()")
        subprocess.run([*release.importing(folder), sys.executable, "-c", program], check=True)

    try:
        return gil.held_percent(run).value
    except PeerMissing as missing:
        pytest.skip(str(missing))


@pytest.mark.parametrize(
    ("work", "percent"),
    [
        ("in_thread(python)", 100),
        ("in_thread(native)", 0),
        ("python(); in_thread(native)", 50),
        ("import slow; native()", 0),
    ],
)
def test_gil_share_is_of_cpu_time_without_imports(work, percent):
    assert held_percent(f"{WORKER}{work}\nos._exit(0)") == pytest.approx(percent, abs=25)


def test_a_run_without_workers_has_no_gil_share():
    with pytest.raises(ChildError, match="no worker"):
        held_percent("pass")


def test_cpu_seconds_include_grandchildren():
    def trial():
        subprocess.run([sys.executable, "-c", f"{WORKER}python()"], check=True)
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
    assert line == f"  a, share: {share:.2f} ({share:.2f}-{share:.2f}) <= 0.6: {verdict}"
