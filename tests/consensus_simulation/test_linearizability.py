"""The fast linearizability checker, against a brute-force one."""

from itertools import permutations
from math import inf

from hypothesis import given
from hypothesis import strategies as st

from tests.consensus_simulation.linearizability import Operation, find_anomaly


def is_linearizable(operations):
    """Whether some order is valid for a register; a pending write may never take effect."""
    ended = [operation for operation in operations if operation.ended < inf]
    pending = [each for each in operations if each.ended == inf and each.writes]
    for chosen in range(2 ** len(pending)):
        some = [each for bit, each in enumerate(pending) if chosen >> bit & 1]
        if any(map(is_possible, permutations(ended + some))):
            return True
    return False


def is_possible(order):
    value = 0
    for position, operation in enumerate(order):
        if any(later.ended < operation.began for later in order[position + 1 :]):
            return False
        if operation.writes:
            value = operation.value
        elif value != operation.value:
            return False
    return True


@st.composite
def histories(draw):
    count = draw(st.integers(1, 5))
    moments = draw(st.permutations(range(2 * count)))
    operations = []
    for number in range(1, count + 1):
        began, ended = sorted(moments[2 * number - 2 : 2 * number])
        writes = draw(st.booleans())
        value = number if writes else draw(st.integers(0, count))
        operations.append(
            Operation(writes, value, began, draw(st.sampled_from([ended, ended, inf])))
        )
    return operations


@given(histories())
def test_the_fast_checker_agrees_with_brute_force(operations):
    assert (find_anomaly(operations) is None) == is_linearizable(operations)
