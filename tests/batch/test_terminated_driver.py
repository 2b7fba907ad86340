"""Invariant: a driver that gets SIGTERM deletes its stored output, and ends as terminated."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from laminar.support.termination import unwinding_on_sigterm

PROGRAM = """
import signal, sys, threading
import laminar

hang = lambda t: threading.Event().wait()
inputs, options = {"t": sys.argv[1]}, {"by": "id", "partitions": 1}
workers = {"workers": 1, "shuffle_store": "store"}
"""
CALL = "laminar.map_partitions(hang, inputs, **options, **workers)"
CONTEXT = "laminar.Context(inputs, **workers).map_partitions(hang, ['t'], **options)"
HANDLER = "signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))\n"
COMMAND = "map --per-partition --by t=id --partitions 1 --workers 1 --out out --shuffle-store store"
ENDLESS = "select max(hash(id + range)) from t, range(1000000000000)"


@contextmanager
def python(*arguments, **options):
    with subprocess.Popen([sys.executable, *arguments], **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "code"),
    [(CALL, -signal.SIGTERM), (CONTEXT, -signal.SIGTERM), (HANDLER + CALL, 7), (None, 143)],
    ids=["call", "context", "own handler", "command"],
)
def test_a_terminated_driver_deletes_its_stored_output(program, code, numbers, tmp_path):
    arguments = [
        "-m",
        "laminar.cli",
        *COMMAND.split(),
        f"--sql={ENDLESS}",
        f"--input=t={numbers['t']}",
    ]
    if program:
        arguments = ["-c", PROGRAM + program, numbers["t"]]
    with python(*arguments, cwd=tmp_path) as driver:
        while not list(tmp_path.glob("store/*/*.blocks")):
            with suppress(subprocess.TimeoutExpired):
                pytest.fail(f"the driver has ended with {driver.wait(0.02)}")
        driver.terminate()
        assert driver.wait() == code
    assert not list((tmp_path / "store").iterdir())


BLOCK = """
import os, signal
from laminar.support import termination

termination.{setting}
with termination.unwinding_on_sigterm():
    try:
        {body}
    finally:
        {clean_up}
        print("clean", flush=True)
print("continued")
"""
SIGNAL = "signal.raise_signal(signal.SIGTERM)"
FORK = f"print(os.waitstatus_to_exitcode(os.wait()[1]) if os.fork() else {SIGNAL}); {SIGNAL}"


@pytest.mark.parametrize(
    ("setting", "body", "clean_up", "printed"),
    [
        ("REPEAT_S = 1e9", SIGNAL, SIGNAL, "clean\n"),
        ("REPEAT_S = -1", SIGNAL, SIGNAL, ""),
        ("GRACE_S = termination.REPEAT_S = 0", SIGNAL, "while True: pass", ""),
        ("GRACE_S = 1e3", FORK, "pass", "-15\nclean\n"),
    ],
    ids=["duplicate signal", "second signal", "endless clean-up", "fork"],
)
def test_the_process_ends_by_the_signal(setting, body, clean_up, printed):
    program = BLOCK.format(setting=setting, body=body, clean_up=clean_up)
    with python("-c", program, stdout=subprocess.PIPE, text=True) as process:
        assert (process.stdout.read(), process.wait()) == (printed, -signal.SIGTERM)


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.SIG_IGN, print])
def test_the_program_keeps_its_handler(handler):
    def handler_within():
        with unwinding_on_sigterm():
            return signal.getsignal(signal.SIGTERM)

    previous = signal.signal(signal.SIGTERM, handler)
    try:
        assert (handler_within() is handler) == (handler != signal.SIG_DFL)
        with ThreadPoolExecutor() as threads:
            assert threads.submit(handler_within).result() is handler
        assert signal.getsignal(signal.SIGTERM) is handler
        with unwinding_on_sigterm():
            signal.signal(signal.SIGTERM, repr)
        assert signal.getsignal(signal.SIGTERM) is repr
    finally:
        signal.signal(signal.SIGTERM, previous)
