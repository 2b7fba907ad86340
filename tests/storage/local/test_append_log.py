"""The log on a disk with lost and torn writes, and corruption."""

from random import Random

import pytest

from laminar.errors import CorruptObjectError
from laminar.storage.local.append_log import START, AppendLog
from tests.consensus_simulation.disk import CrashError, SimulatedDisk
from tests.storage.disks import change, crash

RESTARTS = 12


@pytest.mark.parametrize("seed", range(150))
def test_appended_records_survive_any_crash(seed):
    rng = Random(seed)
    disk = SimulatedDisk(rng, "disk")
    AppendLog(disk, "log").create([b"first"])
    durable, attempted = [b"first"], []
    for restart in range(RESTARTS):
        try:
            disk.crash_in = rng.choice([None, 0, 1])
            log = AppendLog(disk, "log")
            records = log.open()
            assert records[: len(durable)] == durable
            assert (durable + attempted)[: len(records)] == records
            durable, attempted = records, []
            for number in range(rng.randrange(4)):
                disk.crash_in = rng.choice([None, None, 0, 1, 2])
                attempted = [
                    b"%d %d %d " % (restart, number, i) * rng.randrange(99) for i in range(3)
                ]
                log.append(attempted)
                durable, attempted = durable + attempted, []
        except CrashError:
            pass
        crash(disk, rng)


def test_a_torn_tail_is_truncated(disk, tmp_path):
    log = AppendLog(disk, "log")
    log.create([b"one"])
    log.append([b"two"])
    with (tmp_path / "replica/log").open("ab") as file:
        file.write(b"\x10\0\0\0 begun and not finished")
    assert AppendLog(disk, "log").open() == [b"one", b"two"]
    assert (tmp_path / "replica/log").stat().st_size == log.bytes


@pytest.mark.parametrize("place", [0, START + 2, START + 30, -1])
def test_corruption_is_not_mistaken_for_a_torn_tail(disk, tmp_path, place):
    log = AppendLog(disk, "log")
    log.create([b"one"])
    log.append([b"two", b"three"])
    change(tmp_path / "replica/log", log.bytes - 1 if place == -1 else place)
    with pytest.raises(CorruptObjectError, match="replica/log"):
        AppendLog(disk, "log").open()


def test_a_record_of_another_log_is_refused(disk, tmp_path):
    for name in ("log", "other"):
        AppendLog(disk, name).create([b"one", b"two"])
    other = (tmp_path / "replica/other").read_bytes()[START:]
    change(tmp_path / "replica/log", START, other)
    with pytest.raises(CorruptObjectError):
        AppendLog(disk, "log").open()
