"""Stores the fixtures of a release: ``python -m tests.compat.generate COMMIT [NAME...]``.

Run it once for each release. Never regenerate a fixture to make a test pass.
"""

import json
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio

from tests.compat.archives import etcd_call, pack
from tests.compat.releases import release
from tests.etcd_server import EtcdServer
from tests.metadata.kubernetes_server import KubernetesServer

HERE = Path(__file__).parent
PROGRAMS = HERE / "programs.py"
NAMES = (
    "fabric",
    "operators",
    "folder",
    "ordered",
    "rolling",
    "unaligned",
    "shuffle",
    "node",
    "backup",
    "etcd",
    "config_map",
    "handles",
    "merged_handles",
    "map",
    "batches",
    "seeded",
    "permutations",
    "pending",
    "scheduled",
    "rotated",
    "stored",
    "staged",
)
"""What every later release stores too. Only 0.7.0 has the programs whose names have ``polars``."""

# Without this, a shuffle of a small input finishes before its first resume checkpoint.
SLOW_WORKERS = """
import time
try:
    from laminar.io.read import readers
    try:
        from laminar.repartition.coordinator import checkpoints
    except ImportError:  # before 0.6.0
        from laminar.repartition.coordinator import saves as checkpoints
except ImportError:  # 964ac68
    from laminar.repartition import readers, saves as checkpoints
checkpoints.SHARE = 0
batches = readers.Reader.batches
def slowly(reader, *splits, **options):
    for split in splits:
        yield from batches(reader, split, **options)
        time.sleep(1)
readers.Reader.batches = slowly
"""
STALLED_SHARDS = """
import threading
from laminar.repartition.seeded.sink import ShardSink
write = ShardSink._write
def write_or_stall(sink, shard):
    if shard >= 2:
        threading.Event().wait()
    return write(sink, shard)
ShardSink._write = write_or_stall
"""
HOOKS = {"shuffle": SLOW_WORKERS, "polars_shuffle": SLOW_WORKERS, "seeded": STALLED_SHARDS}
"""These patch internals of the last release, so the next one may need other names."""


async def _config_map(old, folder, scratch):
    async with KubernetesServer(scratch).running() as server:
        await anyio.to_thread.run_sync(old.run, PROGRAMS, "config_map", folder, server.url, scratch)
    (folder / "objects.json").write_text(json.dumps(server.objects))


def _etcd(old, folder, scratch):
    server = EtcdServer(scratch)
    try:
        old.run(PROGRAMS, "etcd", folder, server.endpoint)
        everything = etcd_call(server, "range", key="AA==", range_end="AA==")["kvs"]
    finally:
        server.kill()
    (folder / "keys.json").write_text(json.dumps(everything))


def _write(old, name, folder, scratch):
    if name == "config_map":
        anyio.run(_config_map, old, folder, scratch)
    elif name == "etcd":
        _etcd(old, folder, scratch)
    else:
        (old.root / "sitecustomize.py").write_text(HOOKS.get(name, ""))
        if name in ("fabric", "node", "backup"):
            old.run("-m", "laminar.cli", "keys", "new", folder / "laminar.keys")
        if name == "fabric":
            old.run(HERE / "fabric_program.py", folder)
        else:
            old.run(PROGRAMS, name, folder)


def main(commit, *names):
    old = release(commit)
    for name in names or NAMES:
        with TemporaryDirectory() as folder, TemporaryDirectory() as scratch:
            _write(old, name, Path(folder).resolve(), Path(scratch))
            pack(commit, name, Path(folder).resolve())


if __name__ == "__main__":
    main(*sys.argv[1:])
