"""Keyed state matches a dict model, and restores any checkpoint with any vnodes."""

import math
from functools import cache
from random import Random

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pytest
from hypothesis import given

from laminar.errors import ConfigError, SchemaError, StoreError, UnsupportedKeyError
from laminar.partition.gather import gather
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.hashing import hash_array, hash_columns
from laminar.state import chunks as state_chunks
from laminar.state import keyed_state
from laminar.state.keyed_state import KeyedState, kept_type
from laminar.testing.faulty_store import FaultyStore, StoreFaults
from tests.arrow_memory import reachable_bytes
from tests.partition.test_equality import is_key
from tests.strategies import SEEDS, TYPES, array_of, schemas

SCHEMA = pa.schema(
    [
        ("number", pa.float64()),
        ("name", pa.string()),
        ("total", pa.int64()),
        ("tags", pa.list_(pa.string())),
    ]
)
VNODES = 8

NUMBERS = (None, 0.0, -0.0, 1.0, math.nan, *map(float, range(2, 30)))
NAMES = (None, "", "a", "b", "longer than a view", "longer than another")


def some_keys(rng):
    return [(rng.choice(NUMBERS), rng.choice(NAMES)) for _ in range(rng.choice([0, 1, 9, 40]))]


def some_rows(rng):
    totals = [None, *range(100)]
    tags = [None, [], ["x"], ["a", None, "b"]]
    return [(*key, rng.choice(totals), rng.choice(tags)) for key in some_keys(rng)]


def key_of(row):
    """The model's key; NaN is replaced because it is not equal to itself."""
    number, name = row[:2]
    return ("nan" if number != number else number, name)


def table(rows, schema=SCHEMA):
    columns = list(zip(*rows, strict=True)) or [[]] * len(schema)
    return pa.table(
        [pa.array(c, f.type) for c, f in zip(columns, schema, strict=True)], schema=schema
    )


KEYS = pa.schema(list(SCHEMA)[:2])


@cache
def vnode_of(key):
    number, name = key
    batch = table([(math.nan if number == "nan" else number, name)], KEYS).to_batches()[0]
    return int(HashPartitioner(["name"], ["x"], VNODES).vnodes(batch)[0])


def as_dict(state):
    found = [tuple(row.values()) for row in state.rows().to_pylist()]
    assert len(found) == len(state) == len({key_of(row) for row in found})
    return {key_of(row): row[2:] for row in found}


class Program:
    """Applies random operations to a state and to a dict model."""

    def __init__(self, rng):
        self.rng = rng
        self.store = FaultyStore(Random(1))
        self.state = self.new_state()
        self.model = {}
        self.checkpoints = []
        self.rollbacks = 0

    def new_state(self):
        state = KeyedState(["number", "name"], placed_by=["name"])
        state.expect(SCHEMA)
        return state

    def run(self, steps):
        operations = [self.put, self.change, self.delete, self.delete_below, self.get]
        operations += [self.capture, self.capture, self.restore]
        for _ in range(steps):
            self.rng.choice(operations)()
            assert as_dict(self.state) == self.model

    def put(self):
        rows = some_rows(self.rng)
        self.state.put(table(rows))
        self.model.update({key_of(row): row[2:] for row in rows})

    def change(self):
        """Read, modify and write, as a fold does."""
        found = self.state.get(table(some_keys(self.rng), KEYS))
        total = pc.add(pc.fill_null(found["total"], 0), 1)
        self.state.put(found.set_column(2, "total", total))
        for row in found.to_pylist():
            key, (total, tags) = key_of(tuple(row.values())), tuple(row.values())[2:]
            self.model[key] = ((total or 0) + 1, tags)

    def get(self):
        keys = some_keys(self.rng)
        found = self.state.get(table(keys, KEYS)).to_pylist()
        values = [tuple(row.values())[2:] for row in found]
        assert values == [self.model.get(key_of(key), (None, None)) for key in keys]

    def delete(self):
        keys = some_keys(self.rng)
        self.state.delete(table(keys, KEYS))
        for key in keys:
            self.model.pop(key_of(key), None)

    def delete_below(self):
        limit = self.rng.randrange(100)
        self.state.delete(self.state.scan(pc.field("total") < limit))
        self.model = {k: v for k, v in self.model.items() if v[0] is None or v[0] >= limit}

    def capture(self):
        """Some captures are never written, as when a checkpoint fails."""
        captured = self.state.capture()
        if self.rng.random() < 0.8:
            self.checkpoints.append((captured, dict(self.model)))

    def restore(self):
        """Some vnodes of a checkpoint, and perhaps the others as another node wrote them."""
        if not self.checkpoints:
            return
        self.checkpoints = self.checkpoints[: self.rng.randrange(len(self.checkpoints)) + 1]
        captured, model = self.checkpoints[-1]
        chunks = captured.write(self.store, f"job/{len(self.store.names())}")
        other = self.new_state()
        other.restore([(chunks, range(VNODES), VNODES)] if chunks else [], self.store)
        assert as_dict(other) == model
        if self.rng.random() < 0.3:
            self.state = self.new_state()
        vnodes = {v for v in range(VNODES) if self.rng.random() < 0.9}
        parts = [(chunks, tuple(vnodes), VNODES)] if chunks else []
        if self.rng.random() < 0.3:
            others = other.capture().write(self.store, f"job/{len(self.store.names())}")
            parts += [(others, tuple(set(range(VNODES)) - vnodes), VNODES)] if others else []
            vnodes = range(VNODES)
        self.rollbacks += bool(parts) and list(chunks) in [c.refs for c in self.state._captured]
        self.state.restore(parts, self.store)
        self.model = {key: row for key, row in model.items() if vnode_of(key) in vnodes}


@pytest.mark.parametrize(
    "seeds", [range(30), pytest.param(range(30, 300), marks=[pytest.mark.nightly])], ids=str
)
@pytest.mark.slow
def test_the_state_matches_a_dict_model(seeds, monkeypatch):
    rollbacks = 0
    for seed in seeds:
        monkeypatch.setattr(keyed_state, "DELTAS_MAX", [1, 4, 64][seed % 3])
        monkeypatch.setattr(state_chunks, "BLOCK_BYTES", [500, 4 << 20][seed % 2])
        program = Program(Random(seed))
        try:
            program.run(40)
        except BaseException as error:
            error.add_note(f"with seed {seed}")
            raise
        rollbacks += program.rollbacks
    assert rollbacks > len(seeds) / 2


def is_supported(kind):
    try:
        KeyedState(["k"]).expect(pa.schema([("k", pa.int8()), ("v", kind)]))
    except SchemaError:
        return False
    return True


def stored(state, store):
    """A new state, restored from a checkpoint of this one."""
    chunks = state.capture().write(store, f"job/{len(store.names())}")
    other = KeyedState(state.by)
    other.restore([(chunks, range(VNODES), VNODES)] if chunks else [], store)
    return other


@pytest.mark.slow
@given(schemas().filter(lambda schema: all(map(is_supported, schema.types))), SEEDS)
def test_values_of_any_type(schema, rng):
    """Values round-trip, also after an overwrite and after a restore."""
    names = [f"v{number}" for number in range(len(schema))]
    columns = [array_of(f.type, 60, rng, nullable=f.nullable) for f in schema]
    numbers = pa.array([*range(40), *range(0, 40, 2)])
    rows = pa.table([numbers, *columns], names=["k", *names])
    state = KeyedState(["k"])
    store = FaultyStore(Random(1))
    state.put(rows.slice(0, 40))
    state.capture()
    state.put(rows.slice(40))
    last = [40 + k // 2 if k % 2 == 0 else k for k in range(40)]
    keys = pa.table({"k": pa.array([5, 77, 4, 5])})
    for each in (state, stored(state, store)):
        found = each.get(keys)
        found.validate(full=True)
        assert found.schema.types == list(map(kept_type, rows.schema.types))
        for name, column in zip(names, columns, strict=True):
            values = column.to_pylist()
            wanted = [values[last[5]], None, values[last[4]], values[last[5]]]
            assert repr(found[name].to_pylist()) == repr(wanted)
        everything = each.rows().to_batches()[0]
        order = np.argsort(everything["k"].to_numpy())
        for name, column in zip(names, columns, strict=True):
            wanted = gather(column, np.array(last)).to_pylist()
            assert repr(gather(everything[name], order).to_pylist()) == repr(wanted)


@pytest.mark.slow
@given(TYPES.filter(lambda kind: is_key(kind) and is_supported(kind)), SEEDS)
def test_keys_of_any_type(kind, rng):
    """Key equality follows the hash contract."""
    keys = array_of(kind, 60, rng)
    last = {hash_: place for place, hash_ in enumerate(hash_array(keys).tolist())}
    rows = pa.table({"k": keys, "v": pa.array(range(60))})
    state = KeyedState(["k"])
    for start in (0, 20, 40):
        state.put(rows.slice(start, 20))
    for each in (state, stored(state, FaultyStore(Random(1)))):
        assert len(each) == len(last)
        wanted = [last[hash_] for hash_ in hash_array(keys).tolist()]
        assert each.get(rows.select(["k"]))["v"].to_pylist() == wanted
    state.delete(rows.slice(10, 1))
    assert len(state) == len(last) - 1


def unmixed(values):
    """The inverse of SplitMix64's finaliser."""

    def unshifted(x, by):
        return x ^ (x >> by) ^ (x >> (2 * by))

    most = 2**64
    inverse = [pow(m, -1, most) for m in (0x94D049BB133111EB, 0xBF58476D1CE4E5B9)]
    x = unshifted(int(values), 31) * inverse[0] % most
    return unshifted(unshifted(x, 27) * inverse[1] % most, 30)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("dtype", [np.int64, np.float64, "datetime64[us]"])
@pytest.mark.slow
def test_a_caller_may_change_its_arrays_in_place_between_calls(dtype, seed):
    rng, state, model = Random(seed), KeyedState(["key"]), {}
    keys, values = np.zeros(3, dtype), np.zeros(3, np.int64)
    rows = pa.table({"key": keys, "value": values})  # which shares their memory
    state.expect(rows.schema)
    for _ in range(200):
        numbers = rng.choices(range(8), k=3)
        keys[:], values[:] = np.array(numbers).astype(dtype), rng.choices(range(1000), k=3)
        call = rng.choice(["get", "contains", "put", "put", "delete"])
        result = getattr(state, call)(rows)
        if call == "get":
            assert result["value"].to_pylist() == [model.get(number) for number in numbers]
        elif call == "contains":
            assert result.tolist() == [number in model for number in numbers]
        elif call == "put":
            model.update(zip(numbers, values.tolist(), strict=True))
        else:
            model = {number: value for number, value in model.items() if number not in numbers}
        assert len(state) == len(model)


@pytest.mark.slow
def test_equal_hashes_are_not_equal_keys():
    """Two columns of integers, of which the second is chosen so that all hashes are the same."""
    golden = 0x9E3779B97F4A7C15
    tag = int(hash_array(pa.array([0]))[0])
    first = np.arange(1000)
    hashes = hash_array(pa.array(first)).tolist()
    second = [unmixed((7 - h * golden) % 2**64) ^ unmixed(tag) for h in hashes]
    keys = {"a": pa.array(first), "b": pa.array(np.array(second, np.uint64).view(np.int64))}
    assert len(np.unique(hash_columns(list(keys.values())))) == 1
    state = KeyedState(["a", "b"])
    for _ in range(2):
        state.put(pa.table({**keys, "v": pa.array(first)}))
    assert len(state) == 1000
    assert state.get(pa.table(keys))["v"].to_pylist() == first.tolist()
    state.delete(pa.table(keys).slice(0, 500))
    assert sorted(state.rows()["v"].to_pylist()) == list(range(500, 1000))


def test_the_documented_fold_works():
    def totals(state, batch):
        new = pa.table(batch).group_by("user").aggregate([("clicks", "sum")])
        old = state.get(new)
        clicks = pc.add(pc.fill_null(old["clicks"], 0), new["clicks_sum"])
        now = pa.table({"user": new["user"], "clicks": clicks})
        state.put(now)
        return now

    state = KeyedState(["user"])
    state.expect(pa.schema([("user", pa.string()), ("clicks", pa.int64())]))
    totals(state, pa.record_batch({"user": ["ann", "bob", "ann"], "clicks": [1, 2, 3]}))
    now = totals(state, pa.record_batch({"user": ["eve", "ann"], "clicks": [7, 1]}))
    assert now.to_pylist() == [{"user": "eve", "clicks": 7}, {"user": "ann", "clicks": 5}]
    assert len(state) == 3


def test_rows_are_found_by_any_predicate():
    state = KeyedState(["k"])
    assert state.scan(pc.field("k") < 502).num_rows == 0
    state.put(pa.table({"k": range(1000), "text": [None, "a", "b", "c"] * 250}))
    state.delete(pa.table({"k": range(500)}))
    assert state.scan(pc.field("k") < 502)["k"].to_pylist() == [500, 501]
    found = state.scan((pc.field("text") == "a") & (pc.field("k") > 990))
    assert found.to_pylist() == [{"k": 993, "text": "a"}, {"k": 997, "text": "a"}]
    assert state.scan(pc.field("text").is_null()).num_rows == 125
    assert state.scan(pc.scalar(True)).equals(state.rows())
    assert state.scan(pc.scalar(False)).num_rows == 0
    assert state.scan(pc.field(1) == "a").num_rows == 125


@pytest.mark.slow
def test_memory_of_replaced_and_deleted_values_is_freed():
    """While checkpoints are taken."""
    state = KeyedState(["k"])
    before = reachable_bytes()
    large = pa.array([b"x" * 100_000] * 100)
    for number in range(60):
        keys = pa.array([f"a key of {k % 150} or so" for k in range(number, number + 100)])
        state.put(pa.table({"k": keys, "v": large}))
        if number % 5 == 0:
            state.capture()
        if number % 7 == 0:
            state.delete(state.rows().slice(0, 50))
    assert pa.total_allocated_bytes() - before < 100 << 20  # of 600 MB in all, and 15 at last


def test_columns_are_declared_or_those_of_the_first_rows():
    state = KeyedState(["user"])
    keys = pa.table({"user": ["ann"], "price": [1.5]})
    assert state.get(keys).column_names == ["user"]
    state.expect(pa.schema([("total", pa.int64()), ("user", pa.string())]))
    assert state.get(keys).to_pylist() == [{"user": "ann", "total": None}]
    state.put(pa.table({"total": [1], "user": ["ann"]}))
    assert state.rows().to_pylist() == [{"user": "ann", "total": 1}]
    with pytest.raises(SchemaError, match="'total' is int64 in the state, and double here"):
        state.put(pa.table({"total": [1.5], "user": ["ann"]}))
    with pytest.raises(SchemaError, match="has the columns user, total, not user"):
        state.put(pa.table({"user": ["ann"]}))
    with pytest.raises(SchemaError, match="'user' is string in the state, and int64 here"):
        state.get(pa.table({"user": [1]}))
    with pytest.raises(UnsupportedKeyError, match="column 'user': not found"):
        state.delete(pa.table({"name": ["ann"]}))
    assert state.rows().to_pylist() == [{"user": "ann", "total": 1}]


def test_invalid_keys_and_columns_are_refused_at_once():
    with pytest.raises(ConfigError, match=r"placed_by \(window\) must be a subset .* \(user\)"):
        KeyedState(["user"], placed_by=["window"])
    with pytest.raises(UnsupportedKeyError, match="'k'"):
        KeyedState(["k"]).put(pa.table({"k": pa.array([{}], pa.map_(pa.string(), pa.int8()))}))
    with pytest.raises(SchemaError, match="duplicate column names"):
        KeyedState(["k"]).put(pa.table([[1], [2], [3]], names=["k", "v", "v"]))


def saved(rows):
    store = FaultyStore(Random(1))
    state = KeyedState(["k"])
    state.put(pa.table({"k": range(rows), "v": range(rows)}))
    return store, state.capture().write(store, "job/1")


@pytest.mark.parametrize("fault", ["altered", "torn", "missing"])
def test_a_damaged_chunk_is_named_and_leaves_nothing(fault):
    store, chunks = saved(100_000)
    content = bytearray(store.read(chunks[0].name))
    store.delete(chunks[0].name)
    content[len(content) // 2] ^= 1
    if fault != "missing":
        store.create(chunks[0].name, content if fault == "altered" else content[:-9])
    state = KeyedState(["k"])
    with pytest.raises(StoreError, match=chunks[0].name):
        state.restore([(chunks, range(VNODES), VNODES)], store)
    assert len(state) == 0


def test_state_of_another_operator_is_refused():
    store, chunks = saved(10)
    parts = [(chunks, range(VNODES), VNODES)]
    with pytest.raises(
        SchemaError, match=r"state keyed by \[\['k'\]|state keyed by .*give the operator another"
    ):
        KeyedState(["k", "v"]).restore(parts, store)
    state = KeyedState(["k"])
    state.expect(pa.schema([("k", pa.int64()), ("v", pa.float64())]))
    with pytest.raises(SchemaError, match="'v' is double in the state, and int64 here"):
        state.restore(parts, store)


def test_the_checkpoint_after_a_failed_write_is_complete():
    store = FaultyStore(Random(1), StoreFaults(refused=1.0))
    state = KeyedState(["k"])
    state.put(pa.table({"k": range(1000), "v": range(1000)}))
    with pytest.raises(StoreError):
        state.capture().write(store, "job/1")
    store.faults = StoreFaults()
    state.put(pa.table({"k": [3], "v": [-3]}))
    chunks = state.capture().write(store, "job/2")
    other = KeyedState(["k"])
    other.restore([(chunks, range(VNODES), VNODES)], store)
    assert as_rows(other) == as_rows(state)


def as_rows(state):
    return dict(zip(*state.rows().to_pydict().values(), strict=True))


def test_only_blocks_with_rows_for_a_node_are_read(monkeypatch):
    monkeypatch.setattr(state_chunks, "BLOCK_BYTES", 10_000)
    store, chunks = saved(100_000)
    assert len({chunk.name for chunk in chunks}) == 1
    read = []
    monkeypatch.setattr(
        store, "read", lambda *where, read_=store.read: read.append(where) or read_(*where)
    )
    state = KeyedState(["k"])
    state.restore([(chunks, [3], 256)], store)
    assert 0 < len(state) < 1000
    assert len(read) < len(chunks) / 50


def test_a_checkpoint_stores_what_has_changed():
    store, _ = saved(0)
    state = KeyedState(["k"])
    state.put(pa.table({"k": range(100_000), "v": range(100_000)}))
    whole = state.capture().write(store, "job/1")
    assert state.capture().write(store, "job/2") == whole
    state.put(pa.table({"k": range(1000), "v": range(1000)}))
    state.delete(pa.table({"k": range(5)}))
    chunks = state.capture().write(store, "job/3")
    assert chunks[: len(whole)] == whole
    assert [chunk.rows for chunk in chunks[len(whole) :]] == [5, 995]
    assert sum(chunk.bytes for chunk in chunks[len(whole) :]) < 0.05 * whole[0].bytes


def test_a_survivor_rolls_back_without_reading_the_store():
    state, store = KeyedState(["k"]), FaultyStore(Random(1))
    saved = pa.table({"k": [1, 2], "v": [10, 20]})
    state.put(saved)
    parts = [(state.capture().write(store, "job/1"), range(VNODES), VNODES)]
    state.put(pa.table({"k": [2, 3], "v": [21, 30]}))
    state.capture().write(store, "job/2")
    state.delete(pa.table({"k": [1]}))
    empty = FaultyStore(Random(1))
    with pytest.raises(StoreError):
        KeyedState(["k"]).restore(parts, empty)
    state.restore(parts, empty)
    assert state.rows().sort_by("k") == saved
