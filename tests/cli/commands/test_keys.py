"""``laminar keys``."""

import json
import os
import stat

import pytest

from laminar.cli.main import main
from laminar.security import keyring_file
from laminar.security.keyring import Keyring


def test_a_new_file_is_private_and_never_overwrites(tmp_path, capsys):
    path = tmp_path / "laminar.keys"
    assert main(["keys", "new", str(path)]) == 0
    identity = keyring_file.load(path).ids[0].hex()
    assert identity in capsys.readouterr().out
    assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
    assert main(["keys", "new", str(path)]) == 2
    assert keyring_file.load(path).ids[0].hex() == identity
    assert capsys.readouterr().err.startswith(f"laminar: {path} already exists")


def test_ids_are_shown_and_never_keys(tmp_path, capsys):
    path = tmp_path / "laminar.keys"
    ring = Keyring([bytes(32), bytes(range(32))])
    keyring_file.save(path, ring)
    first, second = (identity.hex() for identity in ring.ids)
    assert main(["keys", "show", str(path)]) == 0
    assert capsys.readouterr().out == f"{first}  primary\n{second}  decrypt-only\n"
    assert main(["keys", "show", str(path), "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {"primary": first, "ids": [first, second]}


@pytest.mark.parametrize(
    ("text", "mode", "message"),
    [
        ("nonsense!", 0o600, "line 1"),
        (
            "",
            0o600,
            "it contains no key; delete it, and create one with `laminar keys new",
        ),
        ("# nothing\n", 0o600, "it contains no key"),
        ("", 0o644, "chmod 600"),
    ],
)
def test_an_invalid_keyring_is_a_usage_error(text, mode, message, tmp_path, capsys):
    path = tmp_path / "laminar.keys"
    path.write_text(text)
    path.chmod(mode)
    assert main(["keys", "show", str(path)]) == 2
    assert message in capsys.readouterr().err


def test_a_folder_is_refused_as_a_keyring(tmp_path, capsys):
    assert main(["keys", "show", str(tmp_path)]) == 2
    stderr = capsys.readouterr().err
    assert stderr == f"laminar: {tmp_path} is not a keyring: it is a folder; name a file in it\n"


def test_a_key_is_rotated_step_by_step(tmp_path, capsys):
    """No step can be taken in a way that leaves two nodes without a common key."""
    path = tmp_path / "laminar.keys"

    def ids(*arguments, code=0):
        assert main(["keys", arguments[0], str(path), *arguments[1:]]) == code
        return [identity.hex() for identity in keyring_file.load(path).ids]

    (old,) = ids("new")
    _, new = ids("add")
    assert ids("remove", old, code=2) == [old, new]
    assert f"key {old} is the primary key" in capsys.readouterr().err
    for _ in range(2):  # each step is idempotent
        assert ids("use", new) == [new, old]
    assert "laminar kv scan node:keys" in capsys.readouterr().out
    assert ids("remove", old) == [new]
    assert ids("remove", old, code=2) == ids("use", old, code=2) == [new]
    assert f"unknown key {old}" in capsys.readouterr().err
