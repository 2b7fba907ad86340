"""Node processes and the events that they print."""

import json
import os
import re
import subprocess
import sys
import threading
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

import laminar

LIMIT_S = 30
"""How long anything may take before a test fails."""

_T = TypeVar("_T")

SOURCES = str(Path(laminar.__file__).parent.parent)


class NodeProcess:
    """A process that runs ``script`` with ``settings``; killed at the end of the block.

    A thread reads its output. Each wait is for a condition on that output, and fails after
    ``LIMIT_S`` or when the process exits.
    """

    def __init__(self, script: Path, settings: dict, inside: Sequence[str] = ()) -> None:
        self.name = settings["node"]
        self.events: list[dict] = []
        self.members: dict[str, str] = {}
        """The newest state of each."""
        self.rows: dict[tuple[str, int], list[int]] = defaultdict(list)
        """The numbers of the received rows, by peer and incarnation."""
        self._updated = threading.Condition()
        self._ended = False
        self._process = subprocess.Popen(
            [*inside, sys.executable, "-W", "error", str(script), json.dumps(settings)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONPATH": SOURCES},
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_) -> None:
        self.kill()

    # -- commands ------------------------------------------------------------------------------

    def kill(self) -> None:
        """As a crash would, or the kernel when memory is short."""
        self._process.kill()
        self._end()

    def stop(self) -> None:
        """Make it stop sending, and report when all rows have arrived."""
        self._send_command("stop")

    def keep_busy(self, how: str) -> None:
        """Let it block its event loop, and wait until that is over."""
        self._send_command(how)
        self.wait_reported("idle")

    def _send_command(self, what: str) -> None:
        self._process.stdin.write(f"{what}\n")
        self._process.stdin.flush()

    def leave(self) -> int:
        """Make it leave gracefully; return its exit code."""
        self._process.stdin.close()
        self._process.wait(LIMIT_S)
        self._end()
        return self._process.returncode

    def _end(self) -> None:
        self._process.wait()
        self._reader.join()
        self._process.stdout.close()
        if not self._process.stdin.closed:
            self._process.stdin.close()

    # -- events --------------------------------------------------------------------------------

    def reported(self, event: str, **fields) -> list[dict]:
        """The events of that kind so far that have these fields."""
        wanted = {"event": event, **fields}.items()
        return [each for each in list(self.events) if wanted <= each.items()]

    def clear_events(self, event: str) -> None:
        """Drop the events of that kind so far."""
        with self._updated:
            self.events = [each for each in self.events if each["event"] != event]

    def wait_reported(self, event: str, **fields) -> dict:
        """Wait for the first such event."""
        return self._wait(f"{event} {fields}", lambda: self.reported(event, **fields))[0]

    def wait_text(self, event: str, pattern: str) -> str:
        """Wait for such an event whose text matches ``pattern``."""

        def texts() -> list[str]:
            return [it["text"] for it in self.reported(event) if re.search(pattern, it["text"])]

        return self._wait(f"{event} {pattern!r}", texts)[0]

    def resume(self) -> None:
        """End the pause of a process that waits for a line."""
        self._send_command("")

    def wait_members(self, **states: str) -> None:
        """Wait until these members are in these states."""
        self._wait(f"members {states}", lambda: states.items() <= self.members.items())

    def last_round(self) -> int:
        """The last gossip round that it reported."""
        return self.reported("round")[-1]["number"]

    def wait_round(self, number: int) -> None:
        """Wait until it reports gossip round ``number``."""
        self._wait(f"round {number}", lambda: self.last_round() >= number)

    def rows_of(self, peer: str) -> list[list[int]]:
        """The row numbers from ``peer`` in arrival order, one list per incarnation."""
        return [numbers for (of, _), numbers in list(self.rows.items()) if of == peer]

    def count_rows(self, peer: str) -> int:
        """The number of rows received from all incarnations of ``peer``."""
        return sum(map(len, self.rows_of(peer)))

    def wait_rows(self, peer: str, count: int) -> None:
        """Wait until ``count`` rows have arrived from ``peer``."""
        self._wait(f"{count} rows of {peer}", lambda: self.count_rows(peer) >= count)

    def _wait(self, what: str, condition: Callable[[], _T]) -> _T:
        """Wait until ``condition`` holds, checking it on each event, and return its value."""
        with self._updated:
            self._updated.wait_for(lambda: condition() or self._ended, LIMIT_S)
        value = condition()
        if not value:
            raise AssertionError(f"{self.name} did not see: {what}\n{self._diagnostics()}")
        return value

    def _read(self) -> None:
        for line in self._process.stdout:
            event = json.loads(line)
            with self._updated:
                self._record(event)
                self._updated.notify_all()
        with self._updated:
            self._ended = True
            self._updated.notify_all()

    def _record(self, event: dict) -> None:
        if event["event"] == "row":
            self.rows[event["peer"], event["incarnation"]].append(event["number"])
            return
        self.events.append(event)
        if event["event"] == "member":
            self.members[event["node"]] = event["state"]

    def _diagnostics(self) -> str:
        last = "\n".join(map(str, self.events[-20:]))
        rows = {
            f"{peer} {incarnation}": len(n) for (peer, incarnation), n in list(self.rows.items())
        }
        return f"exit code {self._process.poll()}; rows: {rows}; last events:\n{last}"
