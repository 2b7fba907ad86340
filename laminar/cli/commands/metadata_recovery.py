"""``laminar metadata backup``, ``restore`` and ``recover``."""

from __future__ import annotations

import argparse
import json
import os
from dataclasses import asdict
from pathlib import Path

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import admin_request
from laminar.cli.streams import EXIT_FAILURE, EXIT_OK, print_error
from laminar.cli.text import one_line
from laminar.errors import AdminRefusedError, ConfigError, NewerFormatError, StoreError
from laminar.metadata.backup import Recovered, decode_backup, recover, restore
from laminar.model import node_id
from laminar.node.settings import read_config
from laminar.support.access import PRIVATE_FILE
from laminar.support.durable import replace_file
from laminar.support.units import plural


def run(arguments: argparse.Namespace) -> int:
    """Run the action; returns the exit code."""
    if arguments.action == "backup":
        return admin_request(arguments, _backup)
    try:
        result = _create_cluster(arguments)
    except (StoreError, NewerFormatError) as error:
        print_error(f"laminar: {one_line(error)}")
        return EXIT_FAILURE
    if arguments.json:
        print(json.dumps(asdict(result)))
        return EXIT_OK
    keys = plural(result.keys, "key")
    print(f"Created cluster {result.cluster} with {keys} at revision {result.revision}.")
    if result.previous is not None:
        print(f"A copy of the previous replica is in {result.previous}.")
    print("Next: stop the other voters, move their replica folders aside, then start all voters.")
    return EXIT_OK


async def _backup(arguments: argparse.Namespace, client: AdminClient) -> None:
    try:
        data = await client.download("/backup", local=str(arguments.local))
    except AdminRefusedError as error:
        if error.status == 503:
            advice = "--local saves this voter's replica without a quorum"
            raise StoreError(f"{error}; {advice}") from error
        raise
    state = decode_backup(data, f"the response of {client.addr}")
    _save(Path(arguments.file), data)
    summary = {"file": arguments.file, "keys": len(state), "revision": state.revision}
    text = f"Saved {plural(len(state), 'key')} at revision {state.revision} to {arguments.file}."
    print(json.dumps(summary) if arguments.json else text, flush=True)


def _save(path: Path, data: bytes) -> None:
    try:
        if path.exists() and not path.is_file():  # a rename would replace a device or a pipe
            raise StoreError(f"cannot write {path}: it is not a regular file")
        replace_file(path.resolve(), data, PRIVATE_FILE)
    except OSError as error:
        raise StoreError(f"cannot write {path}: {error.strerror}") from error


def _create_cluster(arguments: argparse.Namespace) -> Recovered:
    overrides = {} if arguments.id is None else {"node": arguments.id}
    config = read_config(arguments.config, environ=os.environ, overrides=overrides)
    if config.replica_folder is None or config.node not in config.voters:
        raise ConfigError(
            f"{config.node} is not listed in `voters`: pass the settings of a voter, or add this "
            "node to the list"
        )
    target = Path(config.replica_folder), node_id(config.node), [*map(node_id, config.voters)]
    if arguments.action == "recover":
        return recover(*target)
    try:
        data = Path(arguments.file).read_bytes()
    except OSError as error:
        raise ConfigError(f"cannot read {arguments.file}: {error.strerror}") from error
    return restore(decode_backup(data, arguments.file), *target)
