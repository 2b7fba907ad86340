"""Data of a newer release is refused by name and left unmodified."""

from dataclasses import replace

import msgspec
import pytest

from laminar import NewerFormatError, Node, NodeConfig
from laminar.checkpoint.records import decode_record, encode_record
from laminar.security import keyring_file
from laminar.support.reloading import Reloadable
from tests.compat import archives, programs


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def newer_header(record):
    return b"laminar job log 2 with other fields\n\xff"


def newer_placement(record):
    return encode_record(msgspec.structs.replace(record, placement_version=99))


def newer_rows_in_flight(record):
    chunks = [replace(it, version=99) for it in record.state["in-flight/by-n"]["a"]]
    state = {**record.state, "in-flight/by-n": {"a": chunks}}
    return encode_record(msgspec.structs.replace(record, state=state))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rewrite", "name"),
    [
        (newer_header, "job log"),
        (newer_placement, "vnode placement"),
        (newer_rows_in_flight, "state chunk"),
    ],
)
async def test_a_newer_checkpoint_is_refused(rewrite, name, tmp_path):
    newest = max(archives.unpack("964ac68", "unaligned", tmp_path).glob("state/job/log/*"))
    newest.write_bytes(rewrite(decode_record(newest.name, newest.read_bytes(), "job")))
    before = contents(tmp_path)
    with pytest.raises(NewerFormatError, match=f"{name} format version"):
        await programs.unaligned_job(tmp_path, interrupt=False)
    assert contents(tmp_path) == before


@pytest.mark.parametrize(
    ("setting", "name"), [("keys_file", "keyring"), ("state_file", "incarnation")]
)
def test_a_newer_node_file_is_refused(setting, name, tmp_path):
    path, data = tmp_path / "file", b"laminar %b 2\n\xff" % name.encode()
    path.touch(0o600)
    path.write_bytes(data)
    with pytest.raises(NewerFormatError, match=f"file has {name} format version 2"):
        Node(NodeConfig("a", **{setting: str(path)}))
    assert path.read_bytes() == data


def test_a_reload_of_a_newer_key_file_keeps_the_current_keys(tmp_path):
    path = tmp_path / "keys"
    keys = keyring_file.create(path).keys
    file = Reloadable([path], lambda: keyring_file.load(path))
    path.write_text("laminar keyring 2\n")
    assert not file.refresh()
    assert file.value.keys == keys
    assert "keyring format version 2" in file.statistics().last_failure
