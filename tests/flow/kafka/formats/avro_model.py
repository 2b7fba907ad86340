"""Avro's binary encoding of the values of :mod:`..model`, written from the specification."""

import json
import struct
from fractions import Fraction

from tests.flow.kafka.model import DAY, is_decimal, is_float, is_integer

UNITS = {"date": Fraction(1, DAY), "millis": 10**3, "micros": 10**6, "nanos": 10**9}


def logical(base, name, **more):
    return {"type": base, "logicalType": name, **more}


def record(name, **fields):
    listed = [{"name": key, "type": kind} for key, kind in fields.items()]
    return {"type": "record", "name": name, "fields": listed}


AVRO_TYPES = {
    "number": [
        *({"type": it} for it in ("int", "long", "float", "double")),
        logical("long", "unknown"),
        logical("bytes", "decimal", precision=38, scale=10),
        logical("fixed", "decimal", precision=9, scale=2, size=4),
    ],
    "instant": [
        logical("int", "date"),
        *(logical("long", f"{a}timestamp-{b}") for a in ("", "local-") for b in [*UNITS][1:]),
    ],
    "time": [logical("int", "time-millis"), logical("long", "time-micros")],
    "text": [
        {"type": "string"},
        logical("string", "uuid"),
        {"type": "enum", "symbols": ["NaN", "a"]},
    ],
    "bytes": [{"type": "bytes"}, {"type": "fixed", "size": 2}],
    "boolean": [{"type": "boolean"}],
}


def random_schema(rng, shape, *, root=True):
    """With unions of up to three branches, and some mistyped defaults."""
    name = {"name": f"N{rng.getrandbits(48)}"}
    if isinstance(shape, str):
        by_base = {it["type"]: it for it in rng.choices(AVRO_TYPES[shape], k=rng.randint(1, 3))}
        branches = [
            it | {"name": name["name"] + base} if base in ("enum", "fixed") else it
            for base, it in by_base.items()
        ]
    elif isinstance(shape, dict):
        fields = {key: random_schema(rng, it, root=False) for key, it in shape.items()}
        branches = [record(name["name"], **dict(rng.sample(list(fields.items()), len(fields))))]
        for field in branches[0]["fields"]:
            if rng.random() < 0.05:
                field["default"] = rng.choice([None, "mistyped"])
    else:
        kind, key = ("array", "items") if shape[0] == "list" else ("map", "values")
        branches = [{"type": kind, key: random_schema(rng, shape[1], root=False)}]
    if not root and rng.random() < 0.8:
        branches.insert(rng.randint(0, len(branches)), "null")
    return branches if len(branches) > 1 else branches[0]


def register(registry, schema):
    """Returns the header of its messages."""
    number = len(registry.routes) + 1
    entry = {"id": number, "subject": "t-value", "version": number, "schema": json.dumps(schema)}
    registry.routes[f"/schemas/ids/{number}"] = entry
    registry.routes["/subjects/t-value/versions/latest"] = entry
    return struct.pack("!BI", 0, number)


def long(number):
    rest, out = (number << 1) ^ (number >> 63), b""
    while rest > 127:
        rest, out = rest >> 7, out + bytes([rest & 127 | 128])
    return out + bytes([rest])


def sized(data):
    return long(len(data)) + data


def unit(schema):
    return UNITS.get(schema.get("logicalType", "").rpartition("-")[2], 1)


def write(rng, value, schema):
    """None if the schema cannot hold the value. Chooses any branch and block form that can."""
    if isinstance(schema, list):
        options = [(n, write(rng, value, it)) for n, it in enumerate(schema)]
        return rng.choice([long(n) + it for n, it in options if it is not None] or [None])
    if schema == "null" or value is None:
        return b"" if schema == "null" and value is None else None
    kind = schema["type"]
    if kind == "record":
        parts = [write(rng, value[it["name"]], it["type"]) for it in schema["fields"]]
        return None if None in parts else b"".join(parts)
    if kind not in ("array", "map"):
        return write_leaf(value, schema)
    pairs = [(None, it) for it in value] if kind == "array" else value.items()
    blocks = []
    for key, item in pairs:
        if (data := write(rng, item, schema.get("items") or schema["values"])) is None:
            return None
        data = data if key is None else sized(key.encode()) + data
        blocks.append(rng.choice([long(1) + data, long(-1) + sized(data)]))
    return b"".join(blocks) + long(0)


def write_leaf(value, schema):
    kind = schema["type"]
    if schema.get("logicalType") == "decimal":
        if not is_decimal(value, schema["precision"], schema["scale"]):
            return None
        value = int(value * 10 ** schema["scale"]).to_bytes(schema.get("size", 17), signed=True)
    match kind:
        case "int" | "long":
            count = value * unit(schema)
            return long(int(count)) if is_integer(count, 32 if kind == "int" else 64) else None
        case "float" | "double":
            return struct.pack(f"<{kind[0]}", value) if is_float(value, kind[0]) else None
        case "enum":
            return long(schema["symbols"].index(value)) if value in schema["symbols"] else None
        case "fixed":
            return value if len(value) == schema["size"] else None
        case "boolean":
            return bytes([value])
    return sized(value.encode() if kind == "string" else value)


def read_long(stream):
    number = shift = 0
    while True:
        (byte,) = stream.read(1)
        number, shift = number | (byte & 127) << shift, shift + 7
        if byte < 128:
            return (number >> 1) ^ -(number & 1)


def read(stream, schema):
    if isinstance(schema, list):
        return read(stream, schema[read_long(stream)])
    schema = {"type": schema} if isinstance(schema, str) else schema
    match kind := schema["type"]:
        case "null":
            return None
        case "record":
            return {it["name"]: read(stream, it["type"]) for it in schema["fields"]}
        case "array" | "map":
            pairs, items = [], schema.get("items") or schema["values"]
            while count := read_long(stream):
                for _ in range(count):
                    pairs.append((kind == "map" and read(stream, "string"), read(stream, items)))
            return dict(pairs) if kind == "map" else [it for _, it in pairs]
        case "int" | "long":
            return Fraction(read_long(stream)) / unit(schema)
        case "float" | "double":
            return struct.unpack(f"<{kind[0]}", stream.read(struct.calcsize(kind[0])))[0]
        case "enum":
            return schema["symbols"][read_long(stream)]
        case "boolean":
            return stream.read(1) == b"\1"
    data = stream.read(schema["size"] if kind == "fixed" else read_long(stream))
    if schema.get("logicalType") == "decimal":
        return Fraction(int.from_bytes(data, signed=True), 10 ** schema["scale"])
    return data.decode() if kind == "string" else data
