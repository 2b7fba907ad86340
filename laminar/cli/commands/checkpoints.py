"""``laminar checkpoints``: lists, shows and verifies the checkpoints in a store."""

from __future__ import annotations

import argparse
import time
from pathlib import Path
from typing import Final

import msgspec

from laminar.checkpoint.inspection import damages, jobs, records
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.records import Checkpoint
from laminar.cli.text import table
from laminar.config.places import check_not_stranded
from laminar.errors import ConfigError
from laminar.storage.opening import open_store
from laminar.storage.store import Store
from laminar.support.paths import is_uri, user_path
from laminar.support.units import duration, plural, size

EXIT_DAMAGED: Final = 1


def run(arguments: argparse.Namespace) -> int:
    """Run the requested action and return the exit code.

    Raises :class:`~laminar.errors.ConfigError` when the store has no such job or checkpoint.
    """
    check_not_stranded(arguments.store, "the store")
    if not is_uri(place := user_path(arguments.store, "the store")) and not Path(place).is_dir():
        raise ConfigError(f"{arguments.store} is not a folder")
    store = open_store(arguments.store)
    found = jobs(store)
    names = [name for name in found if arguments.job in (None, name)]
    if not names:
        there = f"; available jobs: {', '.join(found)}" if found else ""
        wanted = "" if arguments.job is None else f" {arguments.job}"
        raise ConfigError(f"{arguments.store} has no job{wanted}{there}")
    if arguments.action == "verify":
        return _verify(store, names)
    checkpoints = [
        (name, record)
        for name in names
        for _, record in records(StoreLog(store, name))
        if isinstance(record, Checkpoint)
    ]
    if arguments.action == "show":
        checkpoints = [entry for entry in checkpoints if arguments.id in (None, entry[1].id)][-1:]
        if not checkpoints:
            raise ConfigError(f"{arguments.store} has no such checkpoint: see `checkpoints list`")
    if arguments.json:
        print(msgspec.json.encode([record for _, record in checkpoints]).decode())
    elif arguments.action == "show":
        print("\n".join(_format_checkpoint(checkpoints[0][1])))
    else:
        print("\n".join(_table(checkpoints)))
    return 0


def _table(checkpoints: list[tuple[str, Checkpoint]]) -> list[str]:
    rows = [("JOB", "ID", "COMPLETED", "DURATION", "STATE", "NODES")]
    for job, checkpoint in checkpoints:
        at, took = _at(checkpoint), duration(checkpoint.duration_s)
        rows.append(
            (job, str(checkpoint.id), at, took, size(checkpoint.bytes), str(len(checkpoint.nodes)))
        )
    return table(rows)


def _format_checkpoint(checkpoint: Checkpoint) -> list[str]:
    splits = sum(not key.startswith("receipt:") for key in checkpoint.positions)
    lines = [
        f"checkpoint {checkpoint.id} of {checkpoint.job}, completed at {_at(checkpoint)} in "
        f"{duration(checkpoint.duration_s)}" + " (final)" * checkpoint.last,
        f"nodes: {', '.join(checkpoint.nodes)}, in epoch {checkpoint.epoch}",
        f"sources: {plural(splits, 'split')}",
    ]
    for operator, by_node in checkpoint.state.items():
        chunks = {chunk for chunks in by_node.values() for chunk in chunks}
        stored = size(sum(chunk.bytes for chunk in chunks))
        lines.append(f"state of {operator}: {stored} in {plural(len(chunks), 'chunk')}")
    for sink, transactions in checkpoint.transactions.items():
        lines.append(f"output of {sink}: {plural(len(transactions), 'prepared transaction')}")
    return lines


def _verify(store: Store, names: list[str]) -> int:
    code = 0
    for name in names:
        found = damages(store, StoreLog(store, name))
        for damage in found:
            print(f"{name}: {damage}")
        if found:
            code = EXIT_DAMAGED
        else:
            print(f"{name}: all checkpoints are intact")
    return code


def _at(checkpoint: Checkpoint) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(checkpoint.created_at))
