"""Invariant: a cached function gives what it would compute, and computes it once per schema."""

import random

import pyarrow as pa

from laminar.support.schema_cache import SCHEMAS_MAX, once_per_schema

KINDS = [pa.int64(), pa.string(), pa.list_(pa.string()), pa.dictionary(pa.int8(), pa.string())]


def test_each_schema_gets_its_own_result():
    rng = random.Random(0)
    describe = once_per_schema(lambda schema: (*schema.names, *schema.types))
    for _ in range(500):
        schema = pa.schema((rng.choice("ab"), rng.choice(KINDS)) for _ in range(rng.randrange(3)))
        assert describe(schema) == (*schema.names, *schema.types)


def test_equal_schemas_are_inspected_once_while_they_are_recent():
    inspected = []
    inspect = once_per_schema(lambda schema: inspected.append(schema.names[0]))
    names = [str(number) for number in range(SCHEMAS_MAX)]
    for name in (*names, *names, "another", names[0]):
        inspect(pa.schema({name: pa.int64()}))
    assert inspected == [*names, "another", names[0]]
