"""Starts Laminar's workers and commands as forks of a server that all tests share.

Imports take most of the time of the hundreds of processes that the tests start. A forked process
is still a child of the test, with its own pid, streams, environment and exit code.
"""

import ctypes
import json
import os
import socket
import subprocess
import sys
import threading
from pathlib import Path

import laminar
from laminar.batch.worker.allocators import SMALL_LIMIT_BYTES

SERVER = Path(__file__).with_name("server.py")
WORKERS = ("laminar.repartition", "laminar.batch", "laminar.flow")
PREFORKING_COMMANDS = ("shuffle", "map")
"""These configure the allocator, import the worker and fork it, so they have their own server."""

READ_AT_STARTUP = ("PYTHON", "LC_", "LANG", "TZ", "ARROW", "JE_", "POLARS", "OMP", "OPENBLAS")
"""Prefixes of environment variables. Processes that differ in them have different servers."""

HOOK = "sitecustomize.py"
SERVERS_MAX = 8
PR_SET_CHILD_SUBREAPER = 36

IS_SUPPORTED = sys.platform == "linux" and hasattr(subprocess, "_fork_exec")


class Server:
    def __init__(self, flags, module, arguments, environment):
        self._connection, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, *flags, SERVER, str(theirs.fileno()), module, *arguments],
                env=environment,
                pass_fds=[theirs.fileno()],
                stdin=subprocess.PIPE,  # Python sets up its streams by what they are at startup
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )

    def fork(self, request, streams):
        """Returns the pid of a new child of this process."""
        prctl = ctypes.CDLL(None).prctl
        prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            socket.send_fds(self._connection, [json.dumps(request).encode()], streams)
            pid = int(self._connection.recv(16))
            self._connection.recv(16)
        except (OSError, ValueError) as error:
            raise AssertionError(f"the fork server failed: {self.close()}") from error
        finally:
            # Otherwise the workers of a killed job would remain as zombies of this process.
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
        return pid

    def close(self):
        self._connection.close()
        return self._process.communicate()[1].decode()


class ForkServers:
    """:meth:`fork_exec` replaces the function with which ``subprocess`` creates a process."""

    def __init__(self):
        self._fork_exec = subprocess._fork_exec
        self._import_path = {*_import_path(os.environ), str(Path(laminar.__file__).parents[1])}
        self._servers = {}
        self._lock = threading.Lock()

    def fork_exec(self, *given):
        command, _, _, kept, folder, variables = given[:6]
        stdin, stdout, stderr, new_session = given[6], given[9], given[11], given[15]
        program = _program(list(map(os.fsdecode, command)))
        has_extra_descriptors, has_preexec_function = len(kept) > 1, any(map(callable, given))
        if program is None or has_extra_descriptors or has_preexec_function:
            return self._fork_exec(*given)
        environment = dict(os.environ)
        if variables is not None:
            environment = dict(os.fsdecode(it).split("=", 1) for it in variables)
        added = set(_import_path(environment)) - self._import_path
        if not all(map(_is_hook, added)):  # such as another release
            return self._fork_exec(*given)
        request = {
            "hooks": [f"{it}/{HOOK}" for it in added],
            "arguments": program[2],
            "environment": environment,
            "folder": os.path.abspath(folder or "."),
            "new_session": new_session,
        }
        streams = [own if it < 0 else it for own, it in enumerate((stdin, stdout, stderr))]
        path = os.pathsep.join(it for it in _import_path(environment) if it not in added)
        with self._lock:
            return self._server(*program, environment | {"PYTHONPATH": path}).fork(request, streams)

    def _server(self, flags, module, arguments, environment):
        variables = sorted(it for it in environment.items() if it[0].startswith(READ_AT_STARTUP))
        key = repr((flags, module, variables))
        if module == "laminar.batch":  # it configures its allocator and its imports by these
            key += f"{int(arguments[2]) < SMALL_LIMIT_BYTES} {arguments[-1]}"
        elif module == "laminar.cli":
            key += str(arguments[0] in PREFORKING_COMMANDS)
        server = self._servers.pop(key, None) or Server(flags, module, arguments, environment)
        self._servers[key] = server
        if len(self._servers) > SERVERS_MAX:
            self._servers.pop(next(iter(self._servers))).close()
        return server

    def close(self):
        while self._servers:
            self._servers.popitem()[1].close()


def _import_path(environment):
    return list(filter(None, environment.get("PYTHONPATH", "").split(os.pathsep)))


def _is_hook(folder):
    """Whether its only module is the one that Python runs at startup, which a fork can run too."""
    return os.path.isdir(folder) and set(os.listdir(folder)) - {"__pycache__"} == {HOOK}


def _program(command):
    """The interpreter's flags, the module and the arguments; None if it cannot be forked."""
    if command[0] != sys.executable or "-m" not in command[1:3]:
        return None
    at = command.index("-m")
    module, *arguments = command[at + 1 :]
    is_command = module == "laminar.cli" and arguments
    return (command[1:at], module, arguments) if module in WORKERS or is_command else None
