"""Makes a run's processes ask its gate before each operation on the history's files.

An audit hook sees the file operations of Python. It cannot see those of native libraries, so the
commits of deltalake and pyiceberg are wrapped as a whole.
"""

import errno
import fcntl
import json
import os
import socket
import sqlite3
import sys
from contextlib import suppress
from functools import partial, wraps

from tests.histories.programs import CALL_EVENT, TABLE_EVENT

PATH_COUNTS = {"os.rename": 2, "os.link": 2} | dict.fromkeys(
    ["open", "os.remove", "os.mkdir", "os.rmdir", "os.listdir", "os.scandir"], 1
)
"""The audit events of file operations, and how many of their first arguments are paths."""


def wrap_table_commits():
    """Call this before Laminar imports the wrapped names."""
    from deltalake import DeltaTable, transaction
    from deltalake.table import TableMerger
    from pyiceberg.catalog.sql import SqlCatalog

    for owner, name in [
        (DeltaTable, "create_write_transaction"),
        (DeltaTable, "delete"),
        (TableMerger, "execute"),
        (transaction, "create_table_with_add_actions"),
        (SqlCatalog, "commit_table"),
    ]:
        setattr(owner, name, _audited(getattr(owner, name)))


def _audited(commit):
    @wraps(commit)
    def audited_commit(*arguments, **options):
        sys.audit(TABLE_EVENT, "commit table")
        result = commit(*arguments, **options)
        sys.audit(TABLE_EVENT, "acknowledge commit")
        return result

    return audited_commit


def install(gate_address, root):
    """Applies to this process and to its forks."""
    ask = partial(_ask, gate_address)
    sys.addaudithook(partial(_on_event, ask, f"{root}/"))
    fcntl.flock = partial(_flock, ask, fcntl.flock)
    with suppress(ImportError):  # earlier releases have no database sink
        _wrap_databases(ask)


def _wrap_databases(ask):
    """A run may pause in a transaction, after it has written its rows."""
    from laminar.flow.staging.databases.sqlite import SqliteTable
    from laminar.flow.staging.databases.table import SqlTable

    record, begin = SqlTable._record, SqliteTable._begin

    def audited_record(table, connection, writer, commit_id):
        (_audited(record) if commit_id else record)(table, connection, writer, commit_id)

    def begin_at_the_gate(table, connection, commit=None):
        connection.execute("PRAGMA busy_timeout = 1000")
        while True:
            try:
                return begin(table, connection, commit)
            except sqlite3.OperationalError as error:
                if error.sqlite_errorname != "SQLITE_BUSY":
                    raise
            ask("wait for lock")

    SqlTable._record, SqliteTable._begin = audited_record, begin_at_the_gate


def _on_event(ask, root, event, arguments):
    if event == CALL_EVENT:
        ask("call")
    elif event == TABLE_EVENT:
        ask(*arguments)
    elif event in PATH_COUNTS and isinstance(arguments[0], str | bytes | os.PathLike):
        paths = [os.fsdecode(path) for path in arguments[: PATH_COUNTS[event]]]
        if event in ("os.remove", "os.rmdir") and arguments[1] >= 0:  # relative to a descriptor
            paths = [os.path.join(os.readlink(f"/proc/self/fd/{arguments[1]}"), paths[0])]
        if paths[-1].startswith(root):
            is_write = event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR)
            verb = "write" if is_write else event.removeprefix("os.")
            ask(verb, *(path.removeprefix(root) for path in paths))


def _flock(ask, flock, file, operation):
    """Waits at the gate instead of in the kernel, so the test knows that the run is blocked."""
    while True:
        try:
            return flock(file, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
        ask("wait for lock")


def _ask(gate_address, verb, *paths):
    with socket.socket(socket.AF_UNIX) as gate:
        gate.connect(gate_address)
        gate.sendall(json.dumps([verb, paths]).encode() + b"\n")
        if gate.recv(1) != b"y":
            raise OSError(errno.EIO, "injected fault", *paths[:1])
