"""Disk faults for tests."""


def crash(disk, rng):
    """Kill the process, or cut the machine's power."""
    disk.crash_in = None
    if rng.random() < 0.5:
        disk.lose_power()


def change(path, place, data=b"\xff"):
    """Overwrite a part of a file."""
    content = bytearray(path.read_bytes())
    content[place : place + len(data)] = data
    path.write_bytes(content)
