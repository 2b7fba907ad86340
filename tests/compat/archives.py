"""Fixture archives: folders that a release wrote, packed and unpacked elsewhere.

Laminar identifies inputs and replicas by path, time and inode, the folders of a stream by a
checksum of their path, and Kafka topics by id, which archives lose. Unpacking restores the times,
substitutes the other values, and updates the checksums around them. Every other byte is the
release's.
"""

import json
import os
import re
import shutil
import tarfile
import zlib
from hashlib import blake2b
from pathlib import Path
from urllib.request import urlopen

import msgspec

from laminar.storage.local.disk import FolderDisk

FIXTURES = Path(__file__).with_name("fixtures")
SUPERBLOCK_MAGIC = b"laminar superblock 1\n"
UNUSED_PID = (1 << 22) + 1
"""Above the highest process id that Linux allows."""


def _identified_files(folder):
    patterns = ("in/*", ".out.*/**/*.parquet", ".out.*/**/*.parquet.staged")
    return sorted(path for pattern in patterns for path in folder.glob(pattern))


def _location(folder):
    files = map(Path.stat, _identified_files(folder))
    return [str(folder), *(f" {status.st_mtime_ns} {status.st_ino} " for status in files)]


def _path_checksums(folder):
    return [f"{zlib.crc32(os.fsencode(Path(folder, name))):08x}" for name in ("in", "out")]


def pack(commit, name, folder, ids=()):
    (folder / "location.json").write_text(json.dumps([*_location(folder), *ids]))
    shutil.make_archive(FIXTURES / commit / name, "xztar", folder)


def unpack(commit, name, folder, ids=()):
    with tarfile.open(FIXTURES / commit / f"{name}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(folder)
    origin = json.loads((folder / "location.json").read_text())
    for path, identity in zip(_identified_files(folder), origin[1:], strict=False):
        modified_ns = int(identity.split()[0])
        os.utime(path, ns=(modified_ns, modified_ns))
    moves = dict(zip(origin, [*_location(folder), *ids], strict=True))
    moves |= zip(_path_checksums(origin[0]), _path_checksums(folder), strict=True)

    def moved(data):
        for old, new in moves.items():  # the mark keeps a reused inode from being replaced twice
            data = data.replace(old.encode(), f"{new[0]}\0{new[1:]}".encode())
        return data.replace(b"\0", b"")

    for path in sorted(folder.glob("state/**/*"), reverse=True):  # files before their folders
        path.rename(path.with_name(moved(path.name.encode()).decode()))
    for path in (*folder.glob("state/*/plan"), *folder.glob("stored.pickle")):
        path.write_bytes(moved(path.read_bytes()))
    for path in folder.glob("state/*/log/[0-9]*"):
        head, body = moved(path.read_bytes()).splitlines()
        path.write_bytes(b"%s%08x\n%s\n" % (head[:-8], zlib.crc32(body), body))
    for path in folder.glob(".out.*/.laminar-manifest"):
        *header, _, body = moved(path.read_bytes()).splitlines()
        checksum = blake2b(body, digest_size=16).hexdigest().encode()
        path.write_bytes(b"\n".join([*header, checksum, body]))
    for path in list(folder.rglob(".*staging-*")):  # a process with its id would seem to own it
        path.rename(path.with_name(re.sub(r"(?<=staging-)\d+", str(UNUSED_PID), path.name)))
    for path in folder.glob("replica/superblock-*"):
        _move_superblock(path)
    return folder


def _move_superblock(path):
    data = path.read_bytes()
    checked = data[len(SUPERBLOCK_MAGIC) + 16 :]
    fields = msgspec.msgpack.decode(checked[2 : 2 + int.from_bytes(checked[:2], "little")])
    disk = FolderDisk(path.parent)
    fields[1] = disk.fingerprint(path.name)
    disk.close()
    body = msgspec.msgpack.encode(fields)
    checked = len(body).to_bytes(2, "little") + body
    block = SUPERBLOCK_MAGIC + blake2b(checked, digest_size=16).digest() + checked
    path.write_bytes(block.ljust(len(data), b"\0"))


def etcd_call(server, method, **request):
    with urlopen(f"{server.endpoint}/v3/kv/{method}", json.dumps(request).encode()) as response:
        return json.load(response)
