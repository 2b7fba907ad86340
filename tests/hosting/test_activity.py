"""The kernel and the interpreter let a stopped process be told from one that holds the GIL."""

import os
import signal
import subprocess
import sys

from laminar.hosting.local import ActivityProbe
from tests.hosting.running_clusters import wait_for

HOLDS_GIL = """
import ctypes, threading, time
libc = ctypes.PyDLL(None)
threading.Thread(target=lambda: (libc.write(1, b"x", 1), libc.sleep(600))).start()
while True:
    time.sleep(0.01)
"""


def test_a_process_runs_while_a_call_holds_the_gil_but_not_while_it_is_stopped():
    with subprocess.Popen([sys.executable, "-c", HOLDS_GIL], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.read(1) == b"x"
            probe = ActivityProbe(process.pid)
            for _ in range(10):
                wait_for(probe.has_run)
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            assert not probe.has_run()
        finally:
            process.kill()
