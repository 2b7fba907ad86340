"""A process that imports a Laminar program once, and forks it on request.

Run as ``python server.py DESCRIPTOR MODULE ARGUMENTS…``. It exits when that socket is closed.
"""

import gc
import json
import os
import runpy
import socket
import subprocess
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

MESSAGE_BYTES_MAX = 1 << 17

PRELOADED = {
    # Not polars and DuckDB, which start threads. Not pyiceberg's catalog, which reads the
    # environment. A job's functions import the module of their test, and so pytest.
    "laminar.flow": [
        *("laminar.flow.runtime.worker", "pyarrow.acero", "pandas"),
        *("sqlalchemy.orm", "pyiceberg.io.pyarrow", "pytest", "hypothesis"),
    ],
    "laminar.cli": ["laminar.cli.main", "laminar.cli.commands.node", "laminar.admin.client"],
}
"""What the entry point of a program imports only later."""


def client():
    """The names of that module, which is not on the import path here."""
    return runpy.run_path(str(Path(__file__).with_name("client.py")))


def preload_forking_command():
    """Do what the command does before it forks its workers, which it then need not check again."""
    import_module("laminar.cli.main")
    import_module("laminar.cli.commands.map")
    prefork = import_module("laminar.hosting.prefork")
    could_fork = prefork.can_fork(1)
    prefork.PreforkHost(0, "laminar.repartition")
    import_module("laminar.compute.program")
    import_module("laminar.batch.worker.process")
    prefork.can_fork = lambda _: could_fork


def preload(module):
    given = os.environ.get("JE_ARROW_MALLOC_CONF")  # a fork has only one thread
    os.environ["JE_ARROW_MALLOC_CONF"] = ",".join(filter(None, [given, "background_thread:false"]))
    gc.disable()
    entry_point = import_module(f"{module}.__main__")
    if hasattr(entry_point, "load"):
        entry_point.load()
    if module == "laminar.batch":
        threadless = " ".join(it for it in sys.argv[4].split() if "polars" not in it)
        entry_point.prepare(sys.argv[3], threadless)
    for name in PRELOADED.get(module, ()):
        if find_spec(name.partition(".")[0]):  # not every environment has the extras
            import_module(name)
    del sys.modules[entry_point.__name__]
    gc.freeze()
    gc.enable()


def serve(connection):
    """Returns a request and its standard streams, in the forked process."""
    while True:
        data, streams, _, _ = socket.recv_fds(connection, MESSAGE_BYTES_MAX, 3)
        if not data:
            os._exit(0)
        # The intermediate process exits, so that the client adopts the forked one.
        intermediate = os.fork()
        if not intermediate:
            ready, done = os.pipe()
            pid = os.fork()
            if not pid:
                request = json.loads(data)
                if request["new_session"]:
                    os.setsid()
                os.close(ready)
                os.close(done)
                return request, streams
            os.close(done)
            os.read(ready, 1)  # the client may signal its process group at once
            connection.send(str(pid).encode())
            os._exit(0)
        os.waitpid(intermediate, 0)
        for stream in streams:
            os.close(stream)
        connection.send(b"adopted")


def become(request, streams):
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    if not sys.flags.safe_path:
        sys.path.insert(0, request["folder"])
    sys.argv[1:] = request["arguments"]
    if sys.argv[1:2] == ["run"]:  # it starts workers, spares and replacements
        subprocess._fork_exec = client()["ForkServers"]().fork_exec
    for hook in request["hooks"]:
        exec(Path(hook).read_text(), {})


if __name__ == "__main__":
    descriptor, module = sys.argv[1:3]
    del sys.argv[1:3]
    if not sys.flags.safe_path:
        del sys.path[0]
    if module == "laminar.cli" and sys.argv[1] in client()["PREFORKING_COMMANDS"]:
        preload_forking_command()
    else:
        preload(module)
    assert os.listdir("/proc/self/task") == [str(os.getpid())], f"{module} has started a thread"
    with socket.socket(fileno=int(descriptor)) as connection:
        become(*serve(connection))
    runpy.run_module(module, run_name="__main__", alter_sys=True)
