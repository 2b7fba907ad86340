"""Every line that a user's function writes is shown on the driver with its worker, or counted."""

import logging
import random
import re
import sys

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import FunctionError, flow, map_partitions
from laminar.hosting.agents.remote import RemoteHost
from laminar.hosting.host import STDERR_LINE_BYTES_MAX
from laminar.hosting.worker_output import LAST_LINES_KEPT, WINDOW_LINES_MAX, WINDOW_S, WorkerOutput
from tests.hosting.processes import ProcessCluster

LINES = ["printed", "on stderr", "a warning", "some information"]


@pytest.fixture
def rows(tmp_path):
    pq.write_table(pa.table({"k": [1]}), tmp_path / "rows.parquet")
    return tmp_path / "rows.parquet"


@pytest.fixture
def noisy_function(caplog):
    caplog.set_level(logging.INFO, "shop")

    def function(rows):
        sys.stdout.write("printed\n")
        sys.stderr.write("on stderr\n")
        logging.getLogger("other").warning("a warning")
        logging.getLogger("other").info("below the driver's level")
        logging.getLogger("shop.orders").info("some information")
        return rows

    return function


@pytest.mark.parametrize("seed", range(5))
def test_each_line_is_shown_in_order_or_counted(seed):
    rng, shown, now, total = random.Random(seed), [], 0.0, 0
    output = WorkerOutput("w", shown.append)
    for _ in range(8):
        now += rng.choice([0, 1, WINDOW_S])
        for _ in range(rng.choice([1, WINDOW_LINES_MAX, WINDOW_LINES_MAX + 51, 3000])):
            output.add(str(total), now)
            total += 1
    output.flush()
    expected = 0
    for line in shown:
        if dropped := re.match(r"\[w] dropped ([\d,]+) line", line):
            expected += int(dropped[1].replace(",", ""))
        else:
            assert line == f"[w] {expected}"
            expected += 1
    assert expected == total
    assert len(shown) <= (now // WINDOW_S + 1) * (WINDOW_LINES_MAX + LAST_LINES_KEPT + 1)


@pytest.mark.slow
def test_a_batch_job_shows_output_and_logs(rows, noisy_function, capsys):
    map_partitions(noisy_function, {"rows": rows}, by="k", workers=1).read_all()
    assert capsys.readouterr() == ("", "".join(f"[worker 0] {line}\n" for line in LINES))


@pytest.mark.slow
def test_a_streaming_job_shows_output_and_logs(rows, noisy_function, tmp_path, capsys):
    job = flow.read(flow.files(rows)).map(noisy_function).write(flow.parquet(tmp_path / "out"))
    flow.run(job, workers=1, store=tmp_path / "state")
    assert re.findall(r"(?m)^\[worker-\d+] (.*)", capsys.readouterr().err) == LINES


@pytest.mark.parametrize("on", [None, "ray"])
@pytest.mark.slow
def test_the_last_lines_before_a_failure_are_shown(rows, tmp_path, capsys, monkeypatch, on):
    def flood(rows):
        sys.stdout.write("line\n" * 100_000 + "x" * 1_000_000 + "\nno newline")
        raise ValueError("no good")

    module = sys.modules["laminar.batch.request.hosts"]
    monkeypatch.setattr(module, "cluster_host", lambda *_, **__: RemoteHost(ProcessCluster(1)))
    with pytest.raises(FunctionError, match="no good"):
        map_partitions(flood, {"rows": rows}, by="k", out=tmp_path / "out", workers=1, on=on)
    *lines, long, last = capsys.readouterr().err.splitlines()
    assert (long, last) == (f"[worker 0] {'x' * STDERR_LINE_BYTES_MAX}…", "[worker 0] no newline")
    dropped = re.findall(r"dropped ([\d,]+)", "".join(lines))
    assert sum(int(it.replace(",", "")) for it in dropped) + len(lines) - len(dropped) == 100_000
