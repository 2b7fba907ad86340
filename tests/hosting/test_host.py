import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.parametrize(
    "worker", [["laminar.flow"], ["laminar.repartition", "0", "1", str(1 << 30)]]
)
def test_a_worker_refuses_a_job_that_started_before_an_upgrade(worker):
    first_line = '{"key": "00", "listen": "127.0.0.1:0"}\n'
    done = subprocess.run(
        [sys.executable, "-m", *worker],
        input=first_line,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert done.stderr.startswith("the job uses worker protocol 1, but Laminar")
