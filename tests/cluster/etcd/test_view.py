"""The view of one watcher, against a store whose watch breaks, lags and is compacted."""

from hypothesis import example, given
from hypothesis import strategies as st

from laminar.cluster.etcd.messages import Change, WatchResponse
from laminar.cluster.etcd.view import EtcdView

CELLS = [("a", "x"), ("a", "y"), ("b", "x")]


class Store:
    """etcd, as far as a watcher sees it."""

    def __init__(self):
        self.identity = 1
        self.log = []
        self.compacted = 0

    @property
    def revision(self):
        return 1 + len(self.log)

    def change(self, cell, value):
        self.log.append(Change(cell, value, self.revision + 1))
        return self.log[-1]

    def state(self):
        state = {change.cell: change.value for change in self.log}
        return {cell: value for cell, value in state.items() if value is not None}

    def all_keys(self):
        return [Change(cell, value, self.revision) for cell, value in self.state().items()]


class Watched:
    """A view, the state that it reported, and its current watch."""

    def __init__(self, store):
        self.store = store
        self.reported = {}
        self.view = EtcdView(self._notify)
        self.position = None
        """The revision up to which the present watch has delivered; ``None`` without a watch."""

    def _notify(self, node, key, value):
        if value is None:
            self.reported.pop((node, key), None)
        else:
            self.reported[node, key] = value

    def connect(self):
        if self.view.revision is None:
            self.view.begin()
            self.view.read(self.store.identity, self.store.revision, self.store.all_keys())
        revision = self.view.revision
        self.position = revision
        self._respond(created=True)
        if revision < self.store.compacted:
            self._respond(ended=True)
        if self.view.revision is None:
            self.position = None

    def deliver(self, count, partial=False):
        """The next ``count`` changes, in one message."""
        due = [change for change in self.store.log if change.revision > self.position][:count]
        self._respond(changes=tuple(due), partial=partial)
        if due:
            self.position = due[-1].revision

    def _respond(self, created=False, ended=False, partial=False, changes=()):
        # As etcd does: the header is ahead of the changes.
        revision = changes[-1].revision if changes else self.store.revision
        if not created and not changes and self.position != self.store.revision:
            revision = self.position
        self.view.watched(
            WatchResponse(
                self.store.identity, revision, created, ended, partial, changes, unrecognized=0
            )
        )


STEPS = st.lists(
    st.one_of(
        st.tuples(
            st.sampled_from(["other", "own"]),
            st.sampled_from(CELLS),
            st.sampled_from([None, "1", "2"]),
        ),
        st.tuples(st.just("deliver"), st.integers(0, 3), st.booleans()),
        st.tuples(st.sampled_from(["break", "connect", "compact", "lose", "empty"])),
    ),
    max_size=60,
)


@given(STEPS)
@example([("connect",), ("own", ("a", "x"), "1"), ("empty",)])
def test_reported_state_converges_however_the_watch_breaks(steps):
    store = Store()
    watched = Watched(store)
    emptied = refilled = False
    for action, *rest in steps:
        if action in ("own", "other"):
            refilled = emptied
            change = store.change(*rest)
            if action == "own":
                watched.view.own(store.identity, change)
        elif action == "deliver" and watched.position is not None:
            watched.deliver(*rest)
        elif action == "break":
            watched.position = None
        elif action == "connect":
            watched.connect()
        elif action == "compact":
            store.compacted = store.revision
        elif action == "lose":
            watched.view.lose()
            watched.position = None
        elif action == "empty":
            store.log, store.compacted = [], 0
            watched.position, emptied = None, True
    if refilled:  # revisions cannot show the loss, so the driver acts on the lost lease
        watched.view.lose()
    watched.position = None
    while watched.position is None:
        watched.connect()
    watched.deliver(1000)
    assert watched.reported == store.state()
    assert watched.view._known == store.state().keys()
    assert not watched.view._ahead


def test_own_changes_are_reported_at_once_and_never_reverted():
    store = Store()
    watched = Watched(store)
    watched.connect()
    store.change(("a", "x"), "old")
    watched.view.own(1, store.change(("a", "x"), "new"))
    assert watched.reported == {("a", "x"): "new"}
    watched.deliver(1)
    assert watched.reported == {("a", "x"): "new"}
    watched.view.own(1, store.change(("a", "x"), None))
    watched.deliver(1)
    assert watched.reported == {}
    watched.deliver(1)
    assert not watched.view._ahead


def test_own_change_survives_an_older_snapshot():
    store = Store()
    watched = Watched(store)
    watched.view.begin()
    before = (store.revision, store.all_keys())
    watched.view.own(1, store.change(("a", "x"), "1"))
    watched.view.read(1, *before)
    assert watched.reported == {("a", "x"): "1"}


def test_store_rollback_discards_own_changes():
    store = Store()
    watched = Watched(store)
    watched.view.own(1, store.change(("a", "x"), "1"))
    store.log = []
    watched.connect()
    assert watched.reported == {}


def test_cancelled_or_stale_watch_forces_a_reread():
    store = Store()
    watched = Watched(store)
    store.change(("a", "x"), "1")
    watched.connect()
    assert watched.view.revision == 2
    watched.view.watched(WatchResponse(1, 2, True, False, False, (), 0))
    assert watched.view.revision == 2
    watched.view.watched(WatchResponse(1, 1, True, False, False, (), 0))
    assert watched.view.revision is None
    watched.connect()
    watched.view.watched(WatchResponse(1, 2, False, True, False, (), 0))
    assert watched.view.revision is None


def test_partial_response_is_redelivered():
    store = Store()
    watched = Watched(store)
    watched.connect()
    for number in range(3):
        store.change(("a", "x"), str(number))
    watched.deliver(2, partial=True)
    assert watched.reported == {("a", "x"): "1"}
    assert watched.view.revision == 1
    watched.connect()
    watched.deliver(3)
    assert watched.reported == {("a", "x"): "2"}
    assert watched.view.revision == 4


def test_changed_store_identity_forces_a_reread():
    store = Store()
    watched = Watched(store)
    store.change(("a", "x"), "1")
    watched.connect()
    store.identity, store.log = 2, []
    watched.view.own(2, store.change(("a", "y"), "1"))  # not applied yet
    assert watched.reported == {("a", "x"): "1"}
    watched.connect()
    assert watched.view.revision is None
    watched.connect()
    assert watched.reported == {("a", "y"): "1"}
