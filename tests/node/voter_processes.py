"""Three voters as ``laminar node`` processes."""

import json
import subprocess
import time
from urllib.error import HTTPError

from laminar.errors import RemoteError
from tests.admin.clients import open_as_owner
from tests.compat.releases import PROJECT, Release
from tests.wiring import free_addr

CURRENT = Release(PROJECT)

SETTINGS = """
node = "{name}"
listen = "{listen}"
admin = "{admin}"
seeds = {seeds}
voters = ["a", "b", "c"]
replica_folder = "{name}"
consensus = {{ compact_bytes = 4096, entries_kept_max = 8 }}
"""


def wait_for(condition):
    last = None
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except HTTPError as error:  # the node is not ready
            error.close()
        except (OSError, RemoteError) as error:
            last = error
        time.sleep(0.2)
    raise TimeoutError from last


class VoterProcesses:
    def __init__(self, folder, settings=""):
        self.folder, self.processes = folder, {}
        listen, self.admin = ({name: free_addr() for name in "abc"} for _ in range(2))
        for name, admin in self.admin.items():
            text = SETTINGS.format(
                name=name, listen=listen[name], admin=admin, seeds=[*listen.values()]
            )
            (folder / f"{name}.toml").write_text(text + settings)

    def start(self, names, *arguments, release=CURRENT):
        for name in names:
            command = [*release.laminar, "node", "--config", f"{name}.toml", *arguments]
            self.processes[name] = subprocess.Popen(
                command, cwd=self.folder, env=release.environment
            )

    def stop(self, name):
        self.processes[name].terminate()
        assert self.processes[name].wait(60) == 0

    def kill(self, names):
        for name in names:
            self.processes[name].kill()
            self.processes[name].wait()

    def close(self):
        self.kill(self.processes)

    def get(self, name, path):
        with open_as_owner(self.admin[name], path) as reply:
            return json.load(reply)

    def cli(self, name, line, code=0):
        """Run a command against the voter ``name`` and return its output."""
        done = subprocess.run(
            [*CURRENT.laminar, *line.split()],
            cwd=self.folder,
            env=CURRENT.environment | {"LAMINAR_ADMIN": self.admin[name]},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr
