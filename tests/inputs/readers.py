"""Every reader of files behind one call, which returns the rows of an input."""

import json
from itertools import takewhile

import pyarrow as pa
import pytest

import laminar
from laminar import flow
from laminar.flow.connectors.source_context import READING, Outputs, SourceContext, as_first_run
from laminar.storage.opening import open_store
from tests.io.read.generated import query, read_as_job

BATCH = ("shuffle", "map", "sql")
ALL = (*BATCH, "flow.files", "flow.folder")


@pytest.fixture(scope="session")
def read(tmp_path_factory):
    """``read(reader, path, where, **options)`` gives a table, sorted by ``id``."""

    def rows(reader, path, where=None, **options):
        by_name = {name: {"t": it} for name, it in options.items()}
        if reader == "shuffle":
            schema, found, _ = read_as_job(path, where=where, **options)
            return pa.Table.from_pylist(found, schema)
        if reader == "map":
            inputs, by_name["where"] = {"t": str(path)}, {"t": where}
            return context.map_partitions(
                lambda t: t, inputs, by="id", partitions=2, **by_name
            ).read_all()
        if reader == "sql":
            return query(f"select * from t {f'where {where}' * bool(where)}", path, **by_name)
        source = getattr(flow, reader.removeprefix("flow."))(path, **options)
        return Stream(source, tmp_path_factory.mktemp("state"), workers=2).poll()

    with laminar.Context(workers=1) as context:
        yield lambda *arguments, **options: rows(*arguments, **options).sort_by("id")


def poll_at_once(monkeypatch):
    """Let a stream see the changes in a catalog or a bucket without its usual pause."""
    for name in ("REMOTE_POLL_INTERVAL_S", "PAUSE_S_MAX", "RETRY_INTERVAL_S"):
        monkeypatch.setattr(f"laminar.flow.connectors.watching.source.{name}", 0)
    monkeypatch.setattr("laminar.flow.connectors.watching.ledger.REFRESH_INTERVAL_S", 0)


class Stream:
    """The workers of a job that reads ``source``. Each of their items is checkpointed at once."""

    def __init__(self, source, folder, workers=1, outputs=Outputs(are_files=True)):  # noqa: B008
        self._given, self._outputs, self._facts = source, outputs, None
        self.store, self.positions = open_store(str(folder)), {}
        self.restart(workers)

    @property
    def checkpointed(self):
        return self.positions

    def restart(self, workers=1, source=None, *, available_now=False):
        self._given = source or self._given
        run = {"legacy": False, "outputs": self._outputs, "available_now": available_now}
        with as_first_run(self._facts, **run):
            planned, facts = self._given.planned()
        self._facts = self._facts or facts
        saved, splits = json.loads(json.dumps(self.positions)), planned.splits()
        self._context = _Context(self.store, "job", "source", saved)
        _Context.stream = self
        shares = (splits[worker::workers] for worker in range(workers))
        self._workers = [planned.read({it: saved.get(it) for it in share}) for share in shares]

    def poll(self, items_max=None, workers=None):
        """The rows until all workers are idle, or each has had so many items with rows.

        With ``workers``, only the first so many run, or those of a slice.
        """
        batches, token = [], READING.set(self._context)
        running = self._workers[workers if isinstance(workers, slice) else slice(workers)]
        rounds = 2 if items_max is None and len(running) > 1 else 1  # one may wait for another
        try:
            for worker in running * rounds:
                before = len(batches)
                for split, at, batch in takewhile(bool, worker):
                    self.positions[split] = at
                    batches += [batch] * bool(len(batch))
                    if len(batches) - before == items_max:
                        break
        finally:
            READING.reset(token)
        return pa.Table.from_batches(batches) if batches else pa.table({"id": []})

    def ids(self, items_max=None):
        return sorted(self.poll(items_max)["id"].to_pylist())


class _Context(SourceContext):
    def retained_positions(self):
        return [json.dumps(list(self.stream.checkpointed.values()))]
