"""Large records: the receiver gets a prefix of the sent bytes, and the end only after them all."""

import random

import pyarrow as pa
import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from laminar.errors import StreamBrokenError
from laminar.net.records import KEY_BYTES, RecordDecryptor, RecordEncryptor
from laminar.net.stream import BOUNDARY
from tests.arrow_memory import reachable_bytes
from tests.wiring import KIB, MIB

KEY = bytes(range(KEY_BYTES))
SIZES = [0, 1, 100, 16 * KIB - 20, 16 * KIB, 16 * KIB + 1, 90_000, 256 * KIB, 2 * MIB + 1]


def records_of(encryptor, buffers):
    wire, records = b"".join(map(bytes, encryptor.encrypt(buffers))), []
    while wire:
        size = int.from_bytes(wire[:4], "little") + 20
        records.append(wire[:size])
        wire = wire[size:]
    return records


def view_of_pairs(data):
    """A view whose length is half its size in bytes, if that size is even."""
    return memoryview(data).cast("B" if len(data) % 2 else "H")


def sent(rng, sizes=SIZES):
    """The bytes of some writes, and their records up to the end of the stream."""
    encryptor, plaintext, records = RecordEncryptor(KEY), b"", []
    for _ in range(4):
        contents = [rng.randbytes(size) for size in rng.choices(sizes, k=rng.randint(1, 6))]
        plaintext += b"".join(contents)
        kinds = [bytes, bytearray, memoryview, pa.py_buffer, view_of_pairs]
        buffers = [rng.choice(kinds)(data) for data in contents]
        records += records_of(encryptor, buffers)
    return plaintext, [*records, bytes(encryptor.end())]


def received(wire, rng, key=KEY):
    """The bytes that arrive in reads of any size, and how the stream ends."""
    first = rng.choice([0, 3, 200 * KIB])
    decryptor, wire, plaintext = RecordDecryptor(key, wire[:first]), memoryview(wire)[first:], []
    target = memoryview(bytearray(2 * MIB))
    try:
        while not decryptor.ended:
            if count := decryptor.read_into(target[: rng.choice([1, 4096, 300_000, 2 * MIB])]):
                plaintext.append(bytes(target[:count]))
            elif not (wire or decryptor.ended):
                return b"".join(plaintext), "cut off"
            elif wire:
                buffer = decryptor.buffer()
                count = min(len(buffer), len(wire), rng.choice([1, 3, 5000, 2 * MIB]))
                buffer[:count], wire = wire[:count], wire[count:]
                decryptor.received(count)
    except StreamBrokenError:
        return b"".join(plaintext), "refused"
    return b"".join(plaintext), "ended"


def opened(number, record):
    """The layout that the security page documents, through another API of the library."""
    header, ciphertext, tag = record[:4], record[4:-16], record[-16:]
    assert int.from_bytes(header, "little") == len(ciphertext) <= 2 * MIB
    cipher = Cipher(algorithms.AES(KEY), modes.GCM(number.to_bytes(12, "big"), tag)).decryptor()
    cipher.authenticate_additional_data(header)
    return cipher.update(ciphertext) + cipher.finalize()


@pytest.mark.parametrize("seed", range(12))
def test_records_have_the_documented_layout_and_arrive_in_reads_of_any_size(seed):
    rng = random.Random(seed)
    plaintext, records = sent(rng)
    *pieces, end = map(opened, range(len(records)), records)
    assert (b"".join(pieces), end, all(pieces)) == (plaintext, b"", True)
    assert received(b"".join(records), rng) == (plaintext, "ended")


def flip(records, at, rng):
    record = bytearray(records[at])
    record[rng.choice([0, 1, 2, 3, rng.randrange(len(record)), -1])] ^= 1 << rng.randrange(8)
    return [*records[:at], record, *records[at + 1 :]]


FAULTS = {
    "changed": flip,
    "repeated": lambda records, at, _: [*records[:at], *records[at - 1 :]],
    "reordered": lambda records, at, _: [*records[:at], records[at + 1], *records[at:]],
    "dropped": lambda records, at, _: [*records[:at], *records[at + 1 :]],
    "ended early": lambda records, at, _: [*records[:at], records[-1]],
    "cut between records": lambda records, at, _: records[:at],
    "cut in a record": lambda records, at, rng: [*records[:at], records[at][: -rng.randint(1, 19)]],
}


@pytest.mark.parametrize("fault", FAULTS)
def test_only_the_records_before_a_fault_are_delivered_and_the_stream_does_not_end(fault):
    for seed in range(30):
        rng = random.Random(seed)
        _, records = sent(rng, [1, 100, 100, 20_000])
        at = rng.randrange(1, len(records) - 1)
        plaintext, ending = received(b"".join(FAULTS[fault](records, at, rng)), rng)
        assert plaintext == b"".join(map(opened, range(at), records))
        endings = {"refused", "cut off"} if fault == "changed" else {"refused"}  # a larger size
        assert ending in ({"cut off"} if fault.startswith("cut") else endings)


def test_the_records_of_another_key_are_refused():
    rng = random.Random(0)
    assert received(b"".join(sent(rng)[1]), rng, KEY[::-1]) == (b"", "refused")


def test_an_oversized_record_is_refused_at_its_header():
    decryptor = RecordDecryptor(KEY, (2 * MIB + 1).to_bytes(4, "little"))
    with pytest.raises(StreamBrokenError, match="claims to have 2,097,153 bytes"):
        decryptor.read_into(memoryview(bytearray(1)))


@pytest.mark.parametrize("size", [1000, 90_000, MIB])
def test_records_grow_with_the_connection_up_to_two_mib(size):
    encryptor, buffers = RecordEncryptor(KEY), [bytes(size)] * (10 * MIB // size)
    earlier = 0
    for record in records_of(encryptor, buffers):
        assert len(record) <= 17 * KIB + earlier // 4
        earlier += len(record)
    assert len(records_of(encryptor, buffers)) == 5


def test_a_boundary_begins_a_record():
    buffers = [BOUNDARY, b"a", b"b", BOUNDARY, BOUNDARY, b"c", BOUNDARY]
    assert list(map(opened, [0, 1], records_of(RecordEncryptor(KEY), buffers))) == [b"ab", b"c"]


def test_a_connection_keeps_no_large_buffer_while_it_waits():
    wire = memoryview(b"".join(records_of(RecordEncryptor(KEY), [bytes(12 * MIB)])))
    decryptor, target = RecordDecryptor(KEY), memoryview(bytearray(100_000))
    before = reachable_bytes()
    while wire:
        count = min(len(wire), len(decryptor.buffer()))
        decryptor.buffer()[:count], wire = wire[:count], wire[count:]
        decryptor.received(count)
        while decryptor.read_into(target):
            assert pa.total_allocated_bytes() - before <= 4 * MIB + 64 * KIB
    assert len(decryptor.buffer()) == 16 * KIB
    assert pa.total_allocated_bytes() <= before
