"""A keyring file is written atomically and private; its errors show no key."""

import errno
import os
import stat
from base64 import b64encode

import pytest

from laminar.errors import ConfigError
from laminar.security import keyring_file
from laminar.security.keyring import Keyring

OLD, NEW = b"o" * 32, b"n" * 48
OLD64, NEW64 = (b64encode(key).decode() for key in (OLD, NEW))


@pytest.fixture
def path(tmp_path):
    return tmp_path / "laminar.keys"


@pytest.fixture
def owned_by(monkeypatch):
    """Fakes the owner of every file: only root could really change it."""
    fstat = os.fstat

    def pretend(owner):
        def changed(descriptor):
            status = list(fstat(descriptor))
            status[4] = owner
            return os.stat_result(status)

        monkeypatch.setattr("os.fstat", changed)

    return pretend


def put(path, text, mode=0o600):
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    path.chmod(mode)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_the_first_key_of_the_file_seals(path):
    put(path, f"# for all\n\n  {OLD64}\n   # and\r\n{NEW64}\r\n")
    assert keyring_file.load(path).keys == (OLD, NEW)
    assert keyring_file.load(str(path)).keys == (OLD, NEW)


def test_save_and_load_round_trip(path):
    keyring_file.save(path, Keyring([NEW, OLD]))
    assert keyring_file.load(path).keys == (NEW, OLD)
    assert mode_of(path) == 0o600
    assert os.listdir(path.parent) == [path.name]
    keyring_file.save(path, Keyring([OLD]))
    assert keyring_file.load(path).keys == (OLD,)


def test_a_file_is_private_whatever_the_umask(path):
    before = os.umask(0)
    try:
        keyring_file.save(path, Keyring([OLD]))
        assert mode_of(path) == 0o600
        path.unlink()
        keyring_file.create(path)
        assert mode_of(path) == 0o600
    finally:
        os.umask(before)


def test_a_new_file_has_one_new_key(path, tmp_path):
    ring = keyring_file.create(path)
    assert len(ring.keys[0]) == 32
    assert keyring_file.load(path).keys == ring.keys
    assert keyring_file.create(tmp_path / "other").keys != ring.keys
    with pytest.raises(ConfigError, match=r"laminar\.keys already exists"):
        keyring_file.create(path)
    assert keyring_file.load(path).keys == ring.keys


def test_saving_preserves_a_symlink(path, tmp_path):
    real = tmp_path / "secret" / "keys"
    real.parent.mkdir()
    path.symlink_to(real)
    keyring_file.save(path, Keyring([OLD]))
    assert path.is_symlink()
    assert keyring_file.load(real).keys == keyring_file.load(path).keys == (OLD,)


@pytest.mark.parametrize(
    ("owner", "mode"),
    [(1000, mode) for mode in (0o644, 0o640, 0o604, 0o620, 0o777)] + [(0, 0o644), (0, 0o460)],
)
def test_a_file_that_others_can_use_is_refused(path, owner, mode, owned_by):
    put(path, OLD64, mode)
    owned_by(owner)
    with pytest.raises(ConfigError, match=rf"mode {mode:04o}.*chmod 600 .*laminar\.keys"):
        keyring_file.load(path)
    path.chmod(0o400)
    assert keyring_file.load(path).keys == (OLD,)


def test_root_owned_file_may_be_group_readable(path, owned_by):
    """That is how Kubernetes gives a secret to a process of another user (``fsGroup``)."""
    put(path, OLD64, 0o440)
    owned_by(0)
    assert keyring_file.load(path).keys == (OLD,)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "it contains no key"),
        ("# nothing\n", "it contains no key"),
        (f"{OLD64}\nnot base64!\n", "line 2: a key must be in base64"),
        (f"{OLD64[:-1]}\n", "line 1: a key must be in base64"),
        (f"{OLD64} # mine\n", "line 1: a key must be in base64"),
        ("c2hvcnQ=\n", "line 1: a key must have 16 to 64 random bytes"),
        (b64encode(bytes(65)), "line 1: a key must have 16 to 64"),
        (f"{OLD64}\n#\n{OLD64}\n", "the same key twice"),
        ("".join(f"{b64encode(bytes([n]) * 32).decode()}\n" for n in range(9)), "at most 8 keys"),
        (b"\xff\xfe", "not plain text"),
        (f"{OLD64}\n" + "#" * 16384, "more than 16384 bytes"),
    ],
)
def test_invalid_file_is_reported_without_its_keys(path, text, message):
    put(path, text)
    with pytest.raises(ConfigError, match=message) as caught:
        keyring_file.load(path)
    assert str(path) in str(caught.value)
    for secret in (OLD64, OLD64[:20], "c2hvcnQ", "not base64"):
        assert secret not in str(caught.value)


def test_missing_file_or_folder_is_reported(path, tmp_path):
    with pytest.raises(ConfigError, match=r"No such file.*laminar keys new"):
        keyring_file.load(path)
    with pytest.raises(ConfigError, match=rf"{tmp_path} is not a keyring: it is a folder"):
        keyring_file.load(tmp_path)
    for write in (lambda file: keyring_file.save(file, Keyring([OLD])), keyring_file.create):
        with pytest.raises(ConfigError, match=r"cannot (save|create) the keyring .*No such file"):
            write(tmp_path / "nowhere" / "keys")


@pytest.mark.parametrize(
    ("number", "message"),
    [(errno.EACCES, "Permission denied; run this as the file's owner"), (errno.EIO, r"error$")],
)
def test_unreadable_file_is_reported(path, number, message, monkeypatch):
    def refuse(*_):
        raise OSError(number, os.strerror(number))

    keyring_file.create(path)
    monkeypatch.setattr("os.open", refuse)
    with pytest.raises(ConfigError, match=f"cannot read the keyring {path}: .*{message}"):
        keyring_file.load(path)


def test_a_pipe_is_not_read(path):
    os.mkfifo(path, 0o600)
    with pytest.raises(ConfigError, match="it is not a file"):
        keyring_file.load(path)


@pytest.mark.parametrize("step", ["fsync", "replace"])
def test_a_failure_leaves_the_file_as_it_was(path, step, monkeypatch):
    keyring_file.save(path, Keyring([OLD]))

    def fail(*arguments, **more):
        raise OSError(28, "No space left on device")

    if step == "fsync":
        monkeypatch.setattr(os, "fsync", fail)
    else:
        monkeypatch.setattr(type(path), "replace", fail)
    with pytest.raises(ConfigError, match="No space left on device"):
        keyring_file.save(path, Keyring([NEW]))
    monkeypatch.undo()
    assert keyring_file.load(path).keys == (OLD,)
    assert os.listdir(path.parent) == [path.name]
