"""A watcher of a KV, against a model that keeps everything."""

from hypothesis import given
from hypothesis import strategies as st

from laminar.cluster.kv import KvEvent
from laminar.cluster.kv_watcher import KvWatcher
from laminar.model import node_id

A = node_id("a")

CHANGES = st.tuples(
    st.sampled_from([A, node_id("b")]),
    st.sampled_from(["x", "y", "z"]),
    st.sampled_from([None, "1", "2"]),
)
TAKE = st.none()


@given(st.lists(CHANGES | TAKE, max_size=60))
def test_delivered_and_pending_events_give_the_state(steps):
    queue, state, delivered = KvWatcher(""), {}, {}
    for step in steps:
        if step is None:
            take_event(queue, delivered)
        else:
            node, key, value = step
            queue.changed(node, key, value)
            store(state, (node, key), value)
        cells = state.keys() | delivered.keys()
        assert len(queue._pending) == sum(state.get(cell) != delivered.get(cell) for cell in cells)
    while len(queue._pending):
        take_event(queue, delivered)
    assert delivered == state
    assert queue.take() is None


@given(st.lists(CHANGES | TAKE, max_size=60))
def test_memory_is_bounded_by_delivered_and_existing_keys(steps):
    queue, state, delivered = KvWatcher(""), {}, {}
    for step in steps:
        if step is None:
            take_event(queue, delivered)
        else:
            node, key, value = step
            queue.changed(node, key, value)
            store(state, (node, key), value)
        assert queue._pending.keys() <= state.keys() | delivered.keys()
        assert queue._delivered == delivered


def test_the_longest_waiting_key_comes_first_with_its_latest_value():
    queue = KvWatcher("")
    queue.changed(A, "x", "1")
    queue.changed(A, "y", "1")
    queue.changed(A, "x", "2")
    assert queue.take() == KvEvent(A, "x", "2")
    assert queue.take() == KvEvent(A, "y", "1")


def test_intermediate_values_are_coalesced():
    queue = KvWatcher("x")
    for value in ("1", None):
        queue.changed(A, "x", value)
    assert queue.take() is None
    queue.changed(A, "x", "1")
    queue.take()
    for value in ("1", "2", "1"):
        queue.changed(A, "x", value)
    queue.changed(A, "y", "1")
    assert queue.take() is None


def take_event(queue, delivered):
    event = queue.take()
    if event is not None:
        assert delivered.get((event.node, event.key)) != event.value
        store(delivered, (event.node, event.key), event.value)


def store(state, cell, value):
    if value is None:
        state.pop(cell, None)
    else:
        state[cell] = value
