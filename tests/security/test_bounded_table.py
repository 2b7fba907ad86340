"""A new entry evicts an idle entry, or else the newest one."""

from hypothesis import given
from hypothesis import strategies as st

from laminar.security.bounded_table import BoundedTable

CAPACITY, IDLE_S = 4, 10.0


def test_flood_does_not_evict_active_entries():
    table = BoundedTable(CAPACITY, IDLE_S)
    for name in "abc":
        table.put(name, name.upper(), 0.0)
    for number in range(1000):
        now = number / 100
        if number % 500 == 0:
            for name in "abc":
                table.seen(name, now)
        table.put(number, "flood", now)
    assert [table.get(name) for name in "abc"] == ["A", "B", "C"]
    assert table.get(999) == "flood"
    assert table.get(998) is None
    assert len(table) == CAPACITY


def test_longest_idle_entry_is_evicted():
    table = BoundedTable(2, IDLE_S)
    table.put("a", 1, 0.0)
    table.put("b", 2, 1.0)
    table.seen("a", 2.0)
    table.put("c", 3, 11.5)
    assert (table.get("a"), table.get("b"), table.get("c")) == (1, None, 3)


def test_overwriting_evicts_nothing():
    table = BoundedTable(2, IDLE_S)
    table.put("a", 1, 0.0)
    table.put("b", 2, 0.0)
    table.put("b", 3, 100.0)
    assert (table.get("a"), table.get("b")) == (1, 3)


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["put", "see", "drop"]),
        st.integers(0, 8),
        st.sampled_from([0.0, 0.5, 11.0]),
    ),
    max_size=60,
)


@given(STEPS)
def test_table_matches_a_model(steps):
    table, model, now = BoundedTable(CAPACITY, IDLE_S), {}, 0.0
    for action, key, passed in steps:
        now += passed
        if action == "put":
            if key not in model and len(model) == CAPACITY:
                oldest = min(model, key=lambda name: model[name][1])
                evicted = oldest if now - model[oldest][1][0] > IDLE_S else list(model)[-1]
                del model[evicted]
            model[key] = ("entry", (now, _tick()))
            table.put(key, "entry", now)
        elif key in model and action == "see":
            model[key] = ("entry", (now, _tick()))
            table.seen(key, now)
        elif key in model:
            del model[key]
            table.drop(key)
        assert {name for name in range(9) if table.get(name)} == model.keys()
        assert len(table) == len(table._seen) == len(model) <= CAPACITY


_TICKS = iter(range(10**9))


def _tick():
    """Orders events with the same timestamp."""
    return next(_TICKS)
