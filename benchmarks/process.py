"""Child processes: start, exchange messages, wait with a deadline, and stop with descendants.

A child runs one function of :mod:`benchmarks.peers` in a fresh interpreter. It reports JSON
lines over a dedicated pipe and receives requests on its standard input; its output goes to
a log file that is shown when it fails.
"""

from __future__ import annotations

import ctypes
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from benchmarks.errors import ChildError, PeerMissing
from tests import no_metadata

LOG_TAIL_LINES = 15
STOP_GRACE_SECONDS = 10.0
REAP_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class Finished:
    """The output, duration and peak memory of a finished command."""

    stdout: str
    seconds: float
    peak_rss_bytes: int
    """The largest RSS of any one of its processes, sampled externally."""


class Child:
    """One running function of :mod:`benchmarks.peers`; end it with :meth:`stop`."""

    def __init__(
        self,
        entry: str,
        logs: Path,
        /,
        *,
        inside: Sequence[str] = (),
        python: str = sys.executable,
        **parameters: Any,
    ) -> None:
        """Start ``entry`` ("module:function" below benchmarks.peers) with JSON parameters.

        ``inside`` is a command that runs the command which follows it.
        """
        logs.mkdir(parents=True, exist_ok=True)
        self.entry = entry
        self._log = logs / f"{entry.replace(':', '-')}-{time.monotonic_ns()}.log"
        self._reports, write_end = os.pipe()
        self._buffer = b""
        command = [*inside, python, "-m", "benchmarks.child", entry, str(write_end)]
        try:
            with self._log.open("wb") as log:
                self._process = subprocess.Popen(
                    [*command, json.dumps(parameters)],
                    stdin=subprocess.PIPE,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    pass_fds=[write_end],
                    start_new_session=True,
                    env=child_environment(),
                )
        finally:
            os.close(write_end)

    @property
    def pid(self) -> int:
        """The process id of the child."""
        return self._process.pid

    def send(self, **message: Any) -> None:
        """Send a message to the child. Raises :class:`ChildError` if it has exited."""
        stdin = self._process.stdin
        try:
            stdin.write(json.dumps(message).encode() + b"\n")  # type: ignore[union-attr]
            stdin.flush()  # type: ignore[union-attr]
        except BrokenPipeError as error:
            raise self._failure("has exited") from error

    def expect(self, timeout_seconds: float) -> dict[str, Any]:
        """Wait for the child's next report. Raises :class:`ChildError` and :class:`PeerMissing`."""
        deadline = time.monotonic() + timeout_seconds
        while b"\n" not in self._buffer:
            ready, _, _ = select.select(
                [self._reports], [], [], max(0, deadline - time.monotonic())
            )
            if not ready:
                raise self._failure(f"sent no report for {timeout_seconds:.0f} s")
            chunk = os.read(self._reports, 65536)
            if not chunk:
                raise self._failure("ended early")
            self._buffer += chunk
        line, self._buffer = self._buffer.split(b"\n", 1)
        report: dict[str, Any] = json.loads(line)
        if "missing" in report:
            raise PeerMissing(report["missing"])
        return report

    def has_reported(self) -> bool:
        """Whether :meth:`expect` would not have to wait."""
        return bool(self._buffer or select.select([self._reports], [], [], 0)[0])

    def wait(self, timeout_seconds: float) -> float:
        """Wait for the child to exit; returns the monotonic time of that, in seconds."""
        try:
            code = self._process.wait(timeout_seconds)
        except subprocess.TimeoutExpired as error:
            raise self._failure(f"did not end within {timeout_seconds:.0f} s") from error
        ended = time.monotonic()
        if code != 0:
            raise self._failure(f"ended with exit code {code}")
        return ended

    def stop(self) -> None:
        """Close the child's input so that it exits, then terminate any remaining processes."""
        tree = descendants(self._process.pid)
        if self._process.stdin is not None:
            with suppress(BrokenPipeError):
                self._process.stdin.close()
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(STOP_GRACE_SECONDS)
        terminate_all(tree)
        self._process.wait(REAP_SECONDS)
        os.close(self._reports)

    def _failure(self, what: str) -> ChildError:
        lines = self._log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
        return ChildError("\n    ".join([f"{self.entry} {what}", *lines]))


def cpu_seconds(pid: int) -> float:
    """The CPU time of another process, from its clock: ``/proc`` has only hundredths."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def own_cpu_seconds() -> float:
    """The CPU time of this process and of its running descendants."""
    return sum(cpu_seconds(process.pid) for process in descendants(os.getpid()))


def measured(entry: str, logs: Path, timeout_seconds: float, **parameters: Any) -> dict[str, Any]:
    """Run a :class:`Child` until its first report, and return that."""
    child = Child(entry, logs, **parameters)
    try:
        return child.expect(timeout_seconds)
    finally:
        child.stop()


def child_environment() -> dict[str, str]:
    """The environment of every child: ours, plus settings that keep traffic on loopback."""
    quiet = {
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_DATA_DISABLE_PROGRESS_BARS": "1",
        # Despite its name, this makes Ray use the loopback address on every platform.
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
        "SPARK_LOCAL_HOSTNAME": "localhost",
        "SPARK_LOCAL_IP": "127.0.0.1",
        "PYTHONUNBUFFERED": "1",
        # Installed programs have bytecode; let a source tree cache it on its first run.
        "PYTHONDONTWRITEBYTECODE": "",
    }
    return {**os.environ, **quiet, **no_metadata.ENVIRONMENT}


def run_command(
    command: list[str],
    *,
    timeout_seconds: float,
    sample_seconds: float | None = None,
    check: Callable[[int], bool] = lambda code: code == 0,
) -> Finished:
    """Run a command to its end; watch its processes' memory when ``sample_seconds`` is given.

    Raises :class:`ChildError` when ``check`` refuses the exit code or the command times out.
    """
    started = time.monotonic()
    process = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
        env=child_environment(),
    )
    peak = 0
    while True:
        try:
            left = started + timeout_seconds - time.monotonic()
            out, err = process.communicate(timeout=max(0.0, min(left, sample_seconds or left)))
            break
        except subprocess.TimeoutExpired:
            tree = descendants(process.pid)
            peak = max(peak, *(peak_rss_bytes(member.pid) for member in tree), 0)
            if time.monotonic() - started >= timeout_seconds:
                terminate_all(tree)
                process.wait(REAP_SECONDS)
                raise ChildError(f"{command[0]} took over {timeout_seconds:.0f} s") from None
    seconds = time.monotonic() - started
    if not check(process.returncode):
        tail = err.decode(errors="replace").splitlines()[-LOG_TAIL_LINES:]
        raise ChildError(
            "\n    ".join([f"{' '.join(command)} ended with exit code {process.returncode}", *tail])
        )
    return Finished(out.decode(), seconds, peak)


def peak_rss_bytes(pid: int) -> int:
    """The kernel's own high-water mark of a process's resident set; 0 when it is gone."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return 0
    for line in status.splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    return 0


def descendants(pid: int) -> list[psutil.Process]:
    """The process and its running descendants."""
    try:
        parent = psutil.Process(pid)
        return [parent, *parent.children(recursive=True)]
    except psutil.NoSuchProcess:
        return []


def terminate_all(tree: list[psutil.Process]) -> None:
    """Send SIGTERM, then SIGKILL; psutil guards against reused process ids."""
    for request in (signal.SIGTERM, signal.SIGKILL):
        for member in tree:
            with suppress(psutil.NoSuchProcess):
                member.send_signal(request)
        _, tree = psutil.wait_procs(tree, REAP_SECONDS)


def laminar_command() -> list[str]:
    """The installed ``laminar``. Raises :class:`PeerMissing` when there is none."""
    beside = Path(sysconfig.get_path("scripts")) / "laminar"
    found = str(beside) if beside.exists() else shutil.which("laminar")
    if found is None:
        raise PeerMissing("the command laminar is not installed")
    return [found]
