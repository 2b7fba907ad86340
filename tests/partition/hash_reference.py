"""The reference implementation of docs/design/partitioning.md, one value at a time."""

import struct
from fractions import Fraction

import xxhash

MASK = 2**64 - 1
GOLDEN = 0x9E3779B97F4A7C15


def mix(word):
    word = ((word ^ (word >> 30)) * 0xBF58476D1CE4E5B9) & MASK
    word = ((word ^ (word >> 27)) * 0x94D049BB133111EB) & MASK
    return word ^ (word >> 31)


FAMILIES = ["null", "integer", "above", "boolean", "float", "decimal"]
FAMILIES += ["instant", "time", "duration", "struct", "list"]
TAG = {name: mix((number + 1) * GOLDEN & MASK) for number, name in enumerate(FAMILIES)}


def reference_integer(value):
    return mix((value & MASK) ^ TAG["above" if value >= 2**63 else "integer"])


def reference_boolean(value):
    return mix(int(value) ^ TAG["boolean"])


def reference_float(value):
    if value != value:
        bits = 0x7FF8000000000000
    else:
        bits = 0 if value == 0 else struct.unpack("<Q", struct.pack("<d", value))[0]
    return mix(bits ^ TAG["float"])


def reference_decimal(value):
    prime = 2**61 - 1
    exact = Fraction(value)
    return mix(exact.numerator * pow(exact.denominator, -1, prime) % prime ^ TAG["decimal"])


def reference_nanoseconds(family):
    return lambda nanoseconds: mix((nanoseconds & MASK) ^ TAG[family])


def reference_bytes(value):
    return xxhash.xxh3_64_intdigest(value.encode() if isinstance(value, str) else value)


def reference_combined(first, *rest):
    for other in rest:
        first = mix((first * GOLDEN + other) & MASK)
    return first


def reference_struct(*hashes):
    return reference_combined(TAG["struct"], *hashes)


def reference_list(*hashes):
    total = sum(mix((item + place * GOLDEN) & MASK) for place, item in enumerate(hashes, 1))
    return mix(((total + len(hashes) * GOLDEN) & MASK) ^ TAG["list"])


def nullable(reference):
    return lambda value: TAG["null"] if value is None else reference(value)
