"""Starts each run, and its workers, as forks of one process that has imported everything.

``tests/fork_server`` has a server for each kind of worker, which a run that is itself a fork would
have to start again. This module uses its protocol with one server for all programs.
"""

import gc
import logging
import os
import pickle
import pkgutil
import runpy
import socket
import subprocess
import sys
import traceback
from contextlib import suppress
from importlib import import_module
from pathlib import Path

from laminar.errors import LaminarError
from tests import no_metadata
from tests.fork_server import client, server

REFUSED, CRASHED = 1, 2
"""The exit codes for a ``LaminarError``, and for any other exception."""

LIBRARIES = (
    *("anyio._backends._asyncio", "datafusion", "duckdb", "encodings.idna", "obstore", "polars"),
    *("polars_hash", "sqlite3", "sqloxide", "uvloop"),
    *("pyarrow.acero", "pyarrow.dataset", "pyiceberg.io.pyarrow", "sqlalchemy.dialects.sqlite"),
)
PACKAGES = ("batch", "compute", "context", "flow", "io", "query", "repartition", "storage")
UNUSED_MODULES = ("__main__", "azure", "kafka")

SINGLE_THREADED = {
    "JE_ARROW_MALLOC_CONF": "background_thread:false",
    "_RJEM_MALLOC_CONF": "background_thread:false",
    "OPENBLAS_NUM_THREADS": "1",
}


class Launcher(client.Server):
    def __init__(self):
        self._connection, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__, str(theirs.fileno())],
                cwd=Path(__file__).parents[2],
                env=os.environ | SINGLE_THREADED | no_metadata.ENVIRONMENT,
                pass_fds=[theirs.fileno()],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )

    def start(self, arguments, environment, log):
        """Call ``_run_driver`` with ``arguments`` in a new child, and return its pid."""
        request = {
            "hooks": [],
            "arguments": [pickle.dumps(arguments).hex()],
            "environment": environment | no_metadata.ENVIRONMENT,
            "folder": str(log.parent),
            "new_session": True,
        }
        with open(os.devnull) as nothing, log.open("a") as output:
            return self.fork(request, [nothing.fileno(), output.fileno(), output.fileno()])


class _WorkerServer(client.Server):
    """A fork of the driver from before it had threads."""

    def __init__(self):
        self.module = None
        self._connection, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            if os.fork():
                return
            self._connection.close()
            request, streams = server.serve(theirs)
        server.become(request, streams)
        sys.modules.pop(f"{request['module']}.__main__", None)
        runpy.run_module(request["module"], run_name="__main__", alter_sys=True)
        os._exit(0)

    def fork(self, request, streams):
        return super().fork(request | {"module": self.module}, streams)


class _WorkerForks(client.ForkServers):
    def __init__(self):
        super().__init__()
        self._shared = _WorkerServer()

    def _server(self, flags, module, arguments, environment):
        self._shared.module = module
        return self._shared


def _preload():
    gc.disable()
    import_module("tests.histories.hooks").wrap_table_commits()
    for name in LIBRARIES:
        import_module(name)
    for name in PACKAGES:
        package = import_module(f"laminar.{name}")
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not any(part in module.name for part in UNUSED_MODULES):
                with suppress(ImportError):  # it needs an extra that no history uses
                    import_module(module.name)
    _preload_s3_model()
    gc.freeze()
    gc.enable()


def _preload_s3_model():
    """Otherwise each process would parse botocore's description of S3. Sends no request."""
    from laminar.storage.cloud.aws_session import new_session

    keys = {"aws_access_key_id": "unused", "aws_secret_access_key": "unused"}
    new_session().create_client("s3", "us-east-1", **keys)


def _run_driver(gate_address, root, job, target, places):
    """Returns the exit code."""
    from pyiceberg import catalog

    from tests.histories import hooks, programs

    catalog._ENV_CONFIG = catalog.Config()  # was read on import
    hooks.install(gate_address, root)
    subprocess._fork_exec = _WorkerForks().fork_exec
    logging.basicConfig(format="%(message)s")
    try:
        programs.run_job(job, target, places)
    except LaminarError as error:
        sys.stderr.write(f"{type(error).__name__}: {error}\n")
        return REFUSED
    except Exception:  # noqa: BLE001 - the model judges it
        traceback.print_exc()
        return CRASHED
    return 0


if __name__ == "__main__":
    _preload()
    with socket.socket(fileno=int(sys.argv[1])) as connection:
        server.become(*server.serve(connection))
    os._exit(_run_driver(*pickle.loads(bytes.fromhex(sys.argv[1]))))
