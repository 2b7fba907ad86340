import json
import os
import subprocess
import sys

import pytest

from laminar.hosting.local import environment

pytestmark = pytest.mark.skipif(not hasattr(os, "pidfd_open"), reason="NOT TESTED: needs Linux")

WORKER = """
import os, sys
importer = os.getpid()
def main():
    sys.stdin.buffer.readline()
    size = len(sys.stdin.buffer.read())
    print(importer != os.getpid(), os.getsid(0) == os.getpid(), size, flush=True)
    1 / int(sys.argv[1])
def load():
    return main
if __name__ == "__main__":
    main()
"""

JOB = """
import anyio, json, psutil, sys, threading
from laminar.hosting.prefork import PreforkHost
if sys.argv[2] == "thread":
    threading.Thread(target=threading.Event().wait, daemon=True).start()
host = PreforkHost(int(sys.argv[1]), "echo")
async def main():
    async with host:
        for argument in "10":
            child, lines = await host.start("worker", "echo", [argument]), []
            await child.write(bytes(300_000))
            await child.close_input()
            ending = child.exit_reason(await child.follow(lines.append))
            await child.write(b"too late")
            await child.aclose()
            print(json.dumps([lines[0].decode(), ending.partition(") ")[2]]))
    assert not psutil.Process().children()
anyio.run(main)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workers", "state", "forked"),
    [(3, "", [True, True]), (1, "", [True, False]), (2, "thread", [False, False])],
)
def test_forked_workers_behave_like_spawned_ones(workers, state, forked, tmp_path, monkeypatch):
    (tmp_path / "echo").mkdir()
    (tmp_path / "echo" / "__main__.py").write_text(WORKER)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    command = [sys.executable, "-c", JOB, str(workers), state]
    lines = subprocess.check_output(command, env=environment(), timeout=60).splitlines()
    failure = "exited with code 1; last output: ZeroDivisionError: division by zero"
    assert list(map(json.loads, lines)) == [
        [f"{forked[0]} True 300000", "exited with code 0"],
        [f"{forked[1]} True 300000", failure],
    ]


@pytest.mark.slow
def test_the_imports_of_the_command_and_the_worker_allow_forking():
    """An early import of Arrow, or a thread started on import, would silently disable it."""
    program = """
import psutil, laminar.cli.main, laminar.cli.commands.map
from laminar.hosting.prefork import PreforkHost
PreforkHost(2, "laminar.repartition")
print(len(psutil.Process().children()))
"""
    assert subprocess.check_output([sys.executable, "-c", program], env=environment()) == b"2\n"
