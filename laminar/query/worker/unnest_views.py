"""Passes wide values through ``unnest`` as views, which are repeated without being copied.

DataFusion repeats a row for all elements of its list before it cuts the result into batches. A text
of 1 MB with 100,000 words would take 100 GB::

    Unnest(words)                 Projection(cast(text AS Utf8), word)
      rows               ->         Unnest(words)
                                      Projection(cast(text AS Utf8View), words)
                                        rows
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import is_bytes, is_text, map_children, storage
from laminar.query.engine import Engine
from laminar.query.plan import building, columns
from laminar.query.plan.expressions import cast, identity_projection
from laminar.query.plan.fields import Field, Kind, Schema, UnnestExec
from laminar.query.plan.operators import Expression, Operator
from laminar.query.plan.properties import unnested_positions
from laminar.query.plan.protobuf import Message


def with_views(engine: Engine, plan: Operator) -> Operator:
    """Rewrite ``plan`` if it is an ``unnest``. The types of its output stay the same."""
    if plan.kind is not Kind.UNNEST or not (inputs := columns.output_columns(plan.inputs[0])):
        return plan
    encoded = plan.message.message(UnnestExec.SCHEMA)
    schema = engine.schema_of(building.empty(encoded))
    fields = list(encoded.messages(Schema.COLUMNS))
    before = identity_projection([column.name for column in inputs])
    after = identity_projection(schema.names)
    output = -1
    for position in sorted(set(range(len(inputs))) - unnested_positions(plan)):
        output = schema.names.index(inputs[position].name, output + 1)  # a struct becomes several
        stored_type = storage(schema.types[output])
        if (view_type := _view_type(stored_type)) != stored_type:
            [view] = engine.encoded_schema(pa.schema({"view": view_type})).messages(Schema.COLUMNS)
            before[position] = _cast(*before[position], view)
            after[output] = _cast(*after[output], fields[output])
            encoded_type = view.message(Field.ARROW_TYPE)
            fields[output] = fields[output].replace(Field.ARROW_TYPE, encoded_type)
    message = plan.message.replace(UnnestExec.SCHEMA, encoded.replace(Schema.COLUMNS, *fields))
    unnest = replace(plan, message=message).with_inputs(building.project(plan.inputs[0], before))
    return building.project(unnest, after)


def _cast(name: str, value: Expression, field: Message) -> tuple[str, Expression]:
    return name, cast(value, field.message(Field.ARROW_TYPE))


def _view_type(data_type: Any) -> Any:
    """The type with the same values, of which a repeated one is not copied."""
    if is_text(data_type):
        return pa.string_view()
    if is_bytes(data_type):
        return pa.binary_view()
    if pat.is_list(data_type) or pat.is_large_list(data_type) or pat.is_fixed_size_list(data_type):
        return pa.large_list_view(data_type.value_field)
    if pat.is_struct(data_type):
        return map_children(data_type, lambda _, field: field.with_type(_view_type(field.type)))
    return data_type
