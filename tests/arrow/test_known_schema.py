"""Schemas that differ in any serialized detail do not match."""

import pyarrow as pa
import pytest

from laminar.arrow.known_schema import KnownSchema
from tests.strategies import Labelled
from tests.wiring import numbered

PLAIN = numbered(0, 3)
NOTED = PLAIN.replace_schema_metadata({"made": "here"})


def of(kind):
    return pa.schema([pa.field("x", kind)])


def with_note(note):
    return pa.field("a", pa.int8(), metadata={"note": note})


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (PLAIN.schema, NOTED.schema),
        (of(pa.list_(with_note("1"))), of(pa.list_(with_note("2")))),
        (of(pa.map_(pa.string(), pa.int8())), of(pa.map_(pa.string(), pa.int8(), True))),
        # schema.equals() considers these pairs equal.
        (of(Labelled(pa.int8(), "m")), of(Labelled(pa.int8(), "km"))),
        (of(pa.list_(pa.uuid(), 2)), of(pa.list_(pa.uuid(), 3))),
        (
            of(pa.dictionary(pa.int8(), pa.struct([with_note("1")]))),
            of(pa.dictionary(pa.int8(), pa.struct([with_note("2")]))),
        ),
        (
            of(pa.struct([("y", pa.list_(pa.list_(pa.uuid(), 2)))])),
            of(pa.struct([("y", pa.list_(pa.list_(pa.uuid(), 3)))])),
        ),
    ],
)
def test_different_schemas_do_not_match(one, other):
    assert KnownSchema(one).matches(pa.schema(list(one), one.metadata))
    assert not KnownSchema(one).matches(other)
    assert not KnownSchema(other).matches(one)
