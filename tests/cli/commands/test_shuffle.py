"""``laminar shuffle`` as a process: its exit code, stdout and stderr."""

import json
import os
import pty
import re
import resource
import select
import shlex
import signal
import subprocess
import sys
import time

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.cli.main import main
from tests.terminal import visible_lines

ROWS = 3_000

linux = pytest.mark.skipif(sys.platform != "linux", reason="looks for processes in /proc")


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    path = tmp_path_factory.mktemp("source") / "in.parquet"
    table = pa.table({"id": np.arange(ROWS) // 3, "text": [f"t{i % 5}" for i in range(ROWS)]})
    pq.write_table(table, path, row_group_size=500)
    return path


@pytest.fixture(scope="module")
def large(tmp_path_factory):
    """Takes seconds to shuffle: time enough to interrupt."""
    path = tmp_path_factory.mktemp("large") / "in.parquet"
    rng = np.random.default_rng(1)
    table = pa.table({name: rng.integers(0, 1 << 62, 3_000_000) for name in "abcd"})
    pq.write_table(table, path, row_group_size=50_000, use_dictionary=False)
    return path


def command(*arguments):
    return [sys.executable, "-m", "laminar.cli", "shuffle", *map(str, arguments)]


def run(*arguments, **options):
    return subprocess.run(
        command(*arguments), capture_output=True, text=True, timeout=60, check=False, **options
    )


def test_summary_on_stdout_and_plain_progress_on_stderr(source, tmp_path):
    done = run(source, "--by", "id", "--out", tmp_path / "out", "--partitions", 3)
    assert done.returncode == 0
    assert done.stdout.startswith("3,000 rows in 3 partitions in ")
    assert str(tmp_path / "out") in done.stdout
    first, *_, last = done.stderr.splitlines()
    assert first.startswith("starting")
    assert last.startswith("publishing: 100%, 3,000 rows read")
    assert "\x1b" not in done.stdout + done.stderr
    assert len(os.listdir(tmp_path / "out")) == 3


@pytest.mark.slow
def test_json_and_quiet(source, tmp_path):
    out = tmp_path / "out"
    done = run(source, "--by", "id,text", "--out", out, "--workers", 2, "--json", "--quiet")
    assert (done.returncode, done.stderr) == (0, "")
    summary = json.loads(done.stdout)
    assert summary.keys() == {
        "rows",
        "seconds",
        "rows_per_second",
        "bytes_shuffled",
        "bytes_unencoded",
        "bytes_sent",
        "workers",
        "threads",
        "partitions",
        "peak_rss_bytes",
        "output",
    }
    assert (summary["rows"], summary["workers"], summary["partitions"]) == (ROWS, 2, 16)
    assert summary["output"] == str(out)
    assert summary["rows_per_second"] == pytest.approx(ROWS / summary["seconds"], rel=0.01)
    assert summary["bytes_shuffled"] > ROWS * 8
    assert summary["peak_rss_bytes"] > 10 << 20
    assert run(source, "--by", "id", "--out", tmp_path / "2", "--quiet").stdout == ""


@pytest.mark.slow
def test_a_dry_run_prints_the_plan_and_writes_nothing(source, tmp_path):
    options = ["--partition-by", "text", "--out", tmp_path / "out", "--workers", 2, "--dry-run"]
    done = run(source, *options)
    assert (done.returncode, done.stderr) == (0, "")
    first, column, *_, last = done.stdout.splitlines()
    assert first.startswith("3,000 rows in 1 file (")
    assert column == "  id  int64"
    assert f"to 16 partitions in {tmp_path}/out/text=…/" in done.stdout
    assert last == "nothing was written"
    plan = json.loads(run(source, *options, "--json").stdout)
    assert (plan["rows"], plan["schema"], plan["folders"]) == (3_000, {"id": "int64"}, ["text"])
    missing = run(source, "--by", "nope", "--out", tmp_path / "out", "--dry-run")
    assert missing.returncode == 1
    assert "has no column 'nope'" in missing.stderr
    assert list(tmp_path.iterdir()) == []


def test_a_terminal_shows_a_progress_bar(source, tmp_path):
    ours, theirs = pty.openpty()
    arguments = command(source, "--by", "id", "--out", tmp_path / "out", "--workers", 1)
    with subprocess.Popen(
        arguments,
        stdout=subprocess.PIPE,
        stderr=theirs,
        env={**os.environ, "TERM": "xterm", "COLUMNS": "80"},
    ) as process:
        os.close(theirs)
        output = b""
        while True:
            try:
                data = os.read(ours, 4096)
            except OSError:  # all writers have closed the terminal
                break
            if not data:
                break
            output += data
        out, _ = process.communicate()
    os.close(ours)
    assert process.returncode == 0
    assert "░".encode() in output
    assert b"worker 0" in output
    assert visible_lines(output.decode()) == []
    assert out.startswith(b"3,000 rows")


def bad_inputs(tmp_path, source):
    (tmp_path / "bad").mkdir()
    whole = source.read_bytes()
    (tmp_path / "bad" / "truncated.parquet").write_bytes(whole[: len(whole) // 2])
    (tmp_path / "bad" / "text.parquet").write_text("hello")
    (tmp_path / "bad" / "none").mkdir()
    mixed = tmp_path / "bad" / "mixed"
    mixed.mkdir()
    pq.write_table(pa.table({"id": [1]}), mixed / "a.parquet")
    pq.write_table(pa.table({"id": ["1"]}), mixed / "b.parquet")
    (tmp_path / "bad" / "full").mkdir()
    (tmp_path / "bad" / "full" / "old").write_text("old")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("given", "by", "out", "message"),
    [
        ("{source}", "nope", "{tmp}/out", "no column 'nope'; it has: id, text"),
        ("{tmp}/missing.parquet", "id", "{tmp}/out", "No such file or directory"),
        ("{tmp}/*.parquet", "id", "{tmp}/out", "no input files found"),
        ("{tmp}/bad/none", "id", "{tmp}/out", "no input files found"),
        ("{tmp}/bad/truncated.parquet", "id", "{tmp}/out", "not readable as Parquet"),
        ("{tmp}/bad/text.parquet", "id", "{tmp}/out", "not readable as Parquet"),
        ("{tmp}/bad/mixed", "id", "{tmp}/out", "different schemas: column 'id' is int64"),
        ("{source}", "id", "{tmp}/bad/full", "exists and is not empty (see --overwrite)"),
        ("{source}", "id", "{tmp}/bad/full/old", "exists and is not a folder"),
        ("{source}", "id", "{tmp}/bad/full/old/out", "Not a directory"),
        ("{tmp}/bad/mixed", "id", "{tmp}/bad/mixed/out", "is inside the input"),
    ],
)
def test_bad_input_is_one_line_code_1_and_no_output(
    source, tmp_path, capfd, given, by, out, message
):
    bad_inputs(tmp_path, source)
    before = sorted(map(str, tmp_path.rglob("*")))
    given, out = (text.format(tmp=tmp_path, source=source) for text in (given, out))
    assert main(["shuffle", given, "--by", by, "--out", out, "--quiet", "--workers", "1"]) == 1
    captured = capfd.readouterr()
    assert captured.out == ""
    assert captured.err.startswith("laminar: ")
    assert captured.err.count("\n") == 1
    assert message in captured.err
    assert sorted(map(str, tmp_path.rglob("*"))) == before


@pytest.mark.slow
def test_a_write_error_fails_the_run_and_leaves_no_output(large, tmp_path):
    def small_files_only():
        resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, 100_000))

    done = run(large, "--by", "a", "--out", tmp_path / "out", preexec_fn=small_files_only)
    assert done.returncode == 1
    assert "cannot write" in done.stderr.splitlines()[-1]
    assert "File too large" in done.stderr.splitlines()[-1]
    assert os.listdir(tmp_path) == []


@pytest.mark.slow
@linux
@pytest.mark.parametrize(
    "number",
    [
        pytest.param(signal.SIGHUP, marks=pytest.mark.nightly),
        signal.SIGINT,
        pytest.param(signal.SIGTERM, marks=pytest.mark.nightly),
    ],
)
def test_a_signal_stops_the_run_and_cleans_up(large, tmp_path, number):
    arguments = command(large, "--by", "a", "--out", tmp_path / "out", "--workers", 2)

    def restore_default_handler():  # also where the tests themselves run under nohup
        signal.signal(number, signal.SIG_DFL)

    with subprocess.Popen(
        arguments,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=restore_default_handler,  # noqa: PLW1509
    ) as process:
        for line in process.stderr:
            if line.startswith("shuffling"):
                break
        assert len(os.listdir(tmp_path)) == 1
        children = _children(process.pid)
        assert len(children) == 2
        process.send_signal(number)
        _, rest = process.communicate(timeout=20)
    assert process.returncode == 128 + number
    assert rest.splitlines()[-1] == "laminar: interrupted; there is no output"
    assert os.listdir(tmp_path) == []
    assert not any(os.path.exists(f"/proc/{pid}") for pid in children)


@pytest.mark.slow
@linux
def test_a_signal_that_was_ignored_from_the_start_stays_ignored(source, tmp_path):
    """As with nohup, and in the background of a script."""
    line = shlex.join(command(source, "--by", "id", "--out", tmp_path / "out", "--workers", 1))
    arguments = ["bash", "-c", f"trap '' HUP; exec {line}"]
    with subprocess.Popen(
        arguments, stderr=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stderr.readline().startswith("starting")
        process.send_signal(signal.SIGHUP)
        out, _ = process.communicate(timeout=30)
    assert process.returncode == 0
    assert out.startswith("3,000 rows")


def shell(tmp_path, source, rest):
    line = shlex.join(command(source, "--by", "id", "--out", tmp_path / "out", "--workers", 1))
    return subprocess.run(
        ["bash", "-o", "pipefail", "-c", f"{line} {rest}"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@linux
@pytest.mark.parametrize(
    ("rest", "code", "message"),
    [
        ("2>&1 | head -1", 0, "starting"),
        (">&- 2>&-", 0, ""),
        ("2> /dev/full", 0, "3,000 rows"),
        ("--json > /dev/full", 3, "cannot be written: No space left on device; the output in"),
    ],
)
@pytest.mark.slow
def test_closed_or_full_output_streams_do_not_stop_the_run(source, tmp_path, rest, code, message):
    done = shell(tmp_path, source, rest)
    assert done.returncode == code
    assert message in done.stdout + done.stderr
    assert "Traceback" not in done.stderr
    assert "Exception ignored" not in done.stderr
    assert len(os.listdir(tmp_path / "out")) == 16


@pytest.mark.slow
@linux
@pytest.mark.parametrize("rest", ["2>&-", "2> /dev/full"])
def test_an_error_keeps_its_exit_code_when_stderr_is_unwritable(tmp_path, rest):
    done = shell(tmp_path, tmp_path / "missing.parquet", rest)
    assert (done.returncode, done.stdout, done.stderr) == (1, "", "")


@pytest.mark.slow
@linux
def test_help_to_an_unwritable_stdout_prints_no_error(tmp_path):
    for rest in ("| true", "> /dev/full"):
        line = f"{shlex.join(command('--help'))} {rest}"
        done = subprocess.run(["bash", "-c", line], capture_output=True, text=True, check=False)
        assert done.stderr == ""


@linux
def test_workers_do_not_outlive_a_killed_job(large, tmp_path):
    arguments = command(large, "--by", "a", "--out", tmp_path / "out", "--workers", 2)
    with subprocess.Popen(arguments, stderr=subprocess.PIPE, text=True) as process:
        for line in process.stderr:
            if line.startswith("shuffling"):
                break
        workers = {os.pidfd_open(pid) for pid in _children(process.pid)}
        assert len(workers) == 2
        process.kill()
        while workers:  # a pidfd becomes readable when its process exits
            ended, _, _ = select.select(workers, [], [], 20)
            assert ended, "a worker outlived its job"
            for descriptor in ended:
                os.close(descriptor)
            workers -= set(ended)
    leftovers = os.listdir(tmp_path)
    assert all(name.startswith(".out.laminar-staging-") for name in leftovers)


@pytest.mark.slow
def test_an_interrupted_run_prints_a_resume_hint_and_resumes(large, tmp_path):
    given = (large, "--by", "a", "--out", tmp_path / "out", "--workers", 2, "--save-every", 0.01)
    with subprocess.Popen(command(*given), stderr=subprocess.PIPE, text=True) as process:
        while not list(tmp_path.glob(".out*/.laminar-manifest")):
            assert process.poll() is None
            time.sleep(0.01)
        process.send_signal(signal.SIGINT)
        _, stderr = process.communicate(timeout=30)
    assert process.returncode == 130
    interrupted, hint = stderr.splitlines()[-2:]
    assert interrupted == "laminar: interrupted; there is no output"
    rows = re.fullmatch(
        r"laminar: ([\d,]+) rows are in finished files: the same command with --resume continues "
        r"from there",
        hint,
    )
    resumed = run(*given, "--resume")
    assert resumed.returncode == 0
    assert f"note: resumed: {rows[1]} rows were already written" in resumed.stderr
    assert resumed.stdout.startswith("3,000,000 rows in 16 partitions")
    again = run(*given, "--resume")
    assert again.returncode == 1
    assert "contains a complete output: nothing is left to resume" in again.stderr


def _children(pid):
    with open(f"/proc/{pid}/task/{pid}/children", encoding="ascii") as file:
        return [int(text) for text in file.read().split()]


@pytest.mark.slow
@linux
def test_a_dead_worker_is_named_and_replaced(large, tmp_path):
    arguments = command(large, "--by", "a", "--out", tmp_path / "out", "--workers", 2)
    with subprocess.Popen(arguments, stderr=subprocess.PIPE, text=True) as process:
        for line in process.stderr:
            if line.startswith("shuffling"):
                break
        victim = _children(process.pid)[1]
        os.kill(victim, signal.SIGKILL)
        _, rest = process.communicate(timeout=30)
    assert process.returncode == 0
    assert f"(pid {victim}) was killed by SIGKILL" in rest
    assert "laminar: note: a worker was lost and replaced" in rest
    assert len(os.listdir(tmp_path / "out")) == 16


@pytest.mark.fresh_processes
@pytest.mark.slow
def test_any_locale_and_any_column_name(tmp_path):
    rows = pa.table({"ключ, или": [1, 2, 3], " x ": [1, 2, 3]})
    pq.write_table(rows, tmp_path / "данные.parquet")
    out = tmp_path / "вывод"
    given = (tmp_path / "данные.parquet", "--by", '"ключ, или"', "--by", '" x "', "--json")
    locale = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    done = run(*given, "--out", out, "--workers", 1, env={**os.environ, **locale})
    assert (done.returncode, json.loads(done.stdout)["output"]) == (0, str(out))
    assert pq.read_table(out).num_rows == 3
    output = run(*given[:-1], "--out", tmp_path / "2", "--by", "нет", env={**os.environ, **locale})
    assert output.returncode == 1
    assert "has no column" in output.stderr.splitlines()[-1]
