"""Whether the history of a register is linearizable, if no value is written twice.

After P. B. Gibbons and E. Korach, Testing Shared Memories (1997). All operations on a value, the
write and its reads, form a zone in time: between the first that ended and the last that began
(*forward*, if it takes that order) the register certainly had that value.
"""

from dataclasses import dataclass
from itertools import pairwise
from math import inf


@dataclass(slots=True)
class Operation:
    """A read or write of ``value``. Without an end it may take effect at any time, or never."""

    writes: bool
    value: int
    began: float
    ended: float = inf


def find_anomaly(operations, initial=0):
    """Why ``operations`` are not linearizable, or ``None``."""
    by_value = {initial: [Operation(True, initial, -inf, -inf)]}
    for operation in operations:
        if operation.writes:
            by_value[operation.value] = [operation]
    for operation in operations:
        if not operation.writes and operation.ended < inf:
            if operation.value not in by_value:
                return f"{operation.value} was read and never written"
            by_value[operation.value].append(operation)
    for value, (write, *reads) in by_value.items():
        if any(read.ended < write.began for read in reads):
            return f"{value} was read before it was written"
    return _find_overlap(by_value)


def _find_overlap(by_value):
    forward, backward = [], []
    for value, operations in by_value.items():
        first_end = min(operation.ended for operation in operations)
        last_begin = max(operation.began for operation in operations)
        if first_end < last_begin:
            forward.append((first_end, last_begin, value))
        else:
            backward.append((last_begin, first_end, value))
    forward.sort()
    for (_, end, value), (begin, _, other) in pairwise(forward):
        if begin < end:
            return f"{value} and {other} were both there at {begin:.3f}"
    for begin, end, value in backward:
        for first, last, other in forward:
            if first < begin and end < last:
                return f"{value} was there between {begin:.3f} and {end:.3f}, and {other} all along"
    return None
