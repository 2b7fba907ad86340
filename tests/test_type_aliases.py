"""An alias from a ``type`` statement is checked as what it stands for.

NumPy defines ``NDArray`` in this way on Python 3.12 and later.
"""

import sys
from collections.abc import Sequence
from typing import TypeVar

import numpy as np
import pytest

import laminar
from laminar.config.arguments import checks_arguments

if sys.version_info >= (3, 12):
    from typing import TypeAliasType
else:
    from typing_extensions import TypeAliasType

T = TypeVar("T")
Name = TypeAliasType("Name", str)
Several = TypeAliasType("Several", Sequence[T], type_params=(T,))


def outcome(annotation, value):
    @checks_arguments()
    def take(value: annotation):
        return value

    try:
        return take(value)
    except laminar.ArgumentError as error:
        return str(error)


@pytest.mark.parametrize("value", ["a", 1, 1.0, None, ["a"], [1], ["a", 1], len], ids=repr)
@pytest.mark.parametrize(
    ("alias", "meaning"),
    [
        (Name, str),
        (Name | None, str | None),
        (Several[int], Sequence[int]),
        (Several[Name], Sequence[str]),
    ],
    ids=str,
)
def test_an_alias_accepts_and_refuses_what_its_meaning_does(alias, meaning, value):
    assert outcome(alias, value) == outcome(meaning, value)


@pytest.mark.parametrize("placement", [[1, 0], np.array([1, 0])], ids=["list", "array"])
def test_a_parameter_may_be_annotated_as_an_array(placement):
    partitioner = laminar.HashPartitioner(["k"], ["a", "b"], 2, placement=placement)
    assert list(partitioner.placement) == [1, 0]
    with pytest.raises(laminar.ArgumentError, match="placement must be a list"):
        laminar.HashPartitioner(["k"], ["a", "b"], 2, placement=len)
