"""A PostgreSQL server on the loopback, for tests and benchmarks."""

import glob
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

from tests.wiring import free_addr

USER, PASSWORD = "laminar", "s3cret-Pa55word"
MISSING = "PostgreSQL is not on the path (conda-forge or Debian: postgresql)"
START_TIMEOUT_S = 60


def programs():
    """The folder of the server's programs, or None. Debian keeps it off the path."""
    found = shutil.which("postgres") or max(
        glob.glob("/usr/lib/postgresql/*/bin/postgres"), default=""
    )
    return Path(found).resolve().parent if found else None


class Postgres:
    def __init__(self, *settings, parent=None):
        self._settings, self._parent = settings, parent
        self.port = int(free_addr().rpartition(":")[2])

    def __enter__(self):
        self._folder = TemporaryDirectory(prefix="postgres-", dir=self._parent)
        self._data = Path(self._folder.name, "data")
        password = Path(self._folder.name, "password")
        password.write_text(PASSWORD)
        options = ["--username", USER, "--pwfile", password, "--auth", "scram-sha-256"]
        options += ["--encoding", "UTF8", "--no-locale", "--no-sync"]
        subprocess.run(_command("initdb", self._data, *options), check=True, capture_output=True)
        self.start()
        return self

    def __exit__(self, *error):
        self.crash()
        self._folder.cleanup()

    @property
    def pid(self):
        return self._process.pid

    def url(self, database="postgres"):
        return f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{self.port}/{database}"

    def new_database(self):
        import psycopg

        name = f"test_{uuid4().hex}"
        with psycopg.connect(self.url(), autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        return self.url(name)

    def start(self):
        settings = ["listen_addresses=127.0.0.1", "unix_socket_directories=", *self._settings]
        options = [word for setting in settings for word in ("-c", setting)]
        log = Path(self._folder.name, "log")
        with log.open("ab") as output:
            command = _command("postgres", "-D", self._data, "-p", self.port, *options)
            self._process = subprocess.Popen(command, stdout=output, stderr=output)
        is_ready = [programs() / "pg_isready", "-q", "-h", "127.0.0.1", "-p", str(self.port)]
        deadline = time.monotonic() + START_TIMEOUT_S
        while subprocess.run(is_ready, check=False).returncode:
            if self._process.poll() is not None or time.monotonic() > deadline:
                self.crash()
                raise RuntimeError(f"PostgreSQL did not start: {log.read_text()}")
            time.sleep(0.02)

    def crash(self):
        """An immediate shutdown, after which the server recovers from its log."""
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait()


def _command(program, *arguments):
    # PostgreSQL refuses to run as root. In a user namespace, it can still read root's files.
    as_user = ["unshare", "--map-user=65534", "--map-group=65534"] if os.geteuid() == 0 else []
    return [*as_user, str(programs() / program), *map(str, arguments)]
