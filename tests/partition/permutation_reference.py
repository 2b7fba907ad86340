"""Permutation 1, row by row, as ``docs/design/partitioning.md`` specifies it."""

import hashlib
import struct


def reference_permutation(seed, rows):
    """A function from a row's number to its position."""

    def random_numbers(purpose, count):
        stream = hashlib.shake_128(f"laminar permutation 1 {seed} {rows} {purpose}".encode())
        return struct.unpack(f"<{count}Q", stream.digest(8 * count))

    if rows <= 65_536:
        return sorted(range(rows), key=random_numbers("table", rows).__getitem__).__getitem__
    lows = 2 ** ((rows - 1).bit_length() // 2)
    highs = (rows + lows - 1) // lows
    rounds = [
        (random_numbers(f"add {n}", lows), random_numbers(f"xor {n}", highs)) for n in range(3)
    ]

    def position_of(number):
        high, low = divmod(number, lows)
        for addends, masks in rounds:
            high = (high + addends[low]) % highs
            low ^= masks[high] % lows
        position = high * lows + low
        return position if position < rows else position_of(position)

    return position_of


def reference_shards(values, seed, count):
    position_of = reference_permutation(seed, len(values))
    shards = [[] for _ in range(count)]
    for position, number in enumerate(sorted(range(len(values)), key=position_of)):
        shards[position * count // len(values)].append(values[number])
    return shards
