"""Failure handling of a job, with whole nodes in virtual time."""

import random
from functools import partial

import anyio
import pytest

from laminar.checkpoint.history import owner_of, read_history
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.messages import Orders
from laminar.checkpoint.records import Finished
from laminar.config import JobConfig, ShuffleConfig
from laminar.errors import (
    ClosedError,
    ConfigError,
    CorruptObjectError,
    JobTakenError,
    NotDurableError,
    SchemaError,
    StoreError,
    WorkerError,
)
from laminar.testing.faulty_store import FaultyStore
from tests.checkpoint.sums import SPLITS, Sums, expected
from tests.checkpoint.virtual_cluster import CONFIG, NAMES, scenario


async def interrupted(cluster, saves=12):
    """Run the job, and kill all nodes after some checkpoints."""
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.run_all)
        await cluster.outcome.wait_saves(saves)
        for name in NAMES:
            cluster.network.host(name).crash()
            cluster.scopes[name].cancel()


def fail_one_fsync(cluster, which):
    """Fail once for an object with ``which`` in its name. A retry would succeed, as on Linux."""
    create = cluster.store.create

    def fail(name, data):
        create(name, data)
        if which in name and cluster.outcome.saves > 3:
            cluster.store.create = create
            raise NotDurableError(f"{name} may be lost")

    cluster.store.create = fail


@pytest.mark.slow
@scenario
async def test_a_job_resumes_and_finishes_after_all_nodes_crash(cluster):
    await interrupted(cluster)
    before = read_history(StoreLog(cluster.store, "sums"))
    assert before.checkpoint.positions
    cluster.outcome.may_end.set()
    await cluster.run_all()
    assert cluster.outcome.sum() == expected(100)
    assert read_history(StoreLog(cluster.store, "sums")).finished
    records = cluster.store.names("sums/log/")
    await cluster.run_all()  # there is nothing left to do
    assert cluster.store.names("sums/log/") == records


@scenario
async def test_rows_that_are_lost_after_their_sender_has_finished_end_the_epoch(cluster):
    """The sender gets the last barrier of its peer, so it has nothing left to wait for."""
    cluster.shuffle = ShuffleConfig(reconnect_timeout_s=1.0)
    cluster.network.refuse("b", "a")  # the control connection is dialled by a
    cluster.outcome.may_end.set()
    works = {name: Sums(name, cluster.outcome, rows=7) for name in NAMES}
    await cluster.run_all(works, config=JobConfig(checkpoint_every_s=60, epochs_in_vain_max=2))
    assert "TCP from b to a at a:1" in str(cluster.raised["a"])


@scenario
async def test_a_user_exception_is_raised_on_its_node_and_reported_on_the_others(cluster):
    async def fail(epoch):
        await anyio.sleep(0.5)
        raise SchemaError("column total has changed")

    await cluster.run_all({"b": fail})
    assert isinstance(cluster.raised["b"], SchemaError)
    for name in ("a", "c"):
        assert isinstance(cluster.raised[name], WorkerError)
        assert "b: SchemaError: column total has changed" in str(cluster.raised[name])


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.slow
def test_an_error_in_a_superseded_epoch_does_not_fail_the_job(seed):
    """A node that was cut off finds its files deleted or its transaction fenced."""
    rng = random.Random(seed)
    isolated, saves = rng.choice(NAMES), rng.randint(1, 12)
    error = rng.choice([FileNotFoundError, StoreError, NotDurableError, SchemaError])("stale")

    @scenario
    async def run(cluster):
        log, raised = StoreLog(cluster.store, "sums"), anyio.Event()

        async def fail_late(epoch):
            if raised.is_set():
                return await cluster.work(isolated)(epoch)
            with anyio.CancelScope(shield=True):  # a paused process sees no cancellation
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(cluster.work(isolated), epoch)
                    await cluster.outcome.wait_saves(saves)
                    tasks.cancel_scope.cancel()
                for name in NAMES:
                    cluster.jobs[name].set_nodes(set(NAMES) - {isolated})
                while owner_of(log)[1] == epoch.number:  # noqa: ASYNC110
                    await anyio.sleep(0.01)
            raised.set()
            raise error

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cluster.run_all, {isolated: fail_late})
            await raised.wait()
            cluster.outcome.may_end.set()
        assert cluster.raised == dict.fromkeys(NAMES)
        assert cluster.outcome.sum() == expected(100)

    run()


@scenario
async def test_a_failed_fsync_of_state_ends_the_job(cluster):
    fail_one_fsync(cluster, "/state/")
    await cluster.run_all()
    assert {type(error) for error in cluster.raised.values()} == {NotDurableError, WorkerError}
    assert all("may be lost" in str(error) for error in cluster.raised.values())


@scenario
async def test_a_failed_fsync_of_a_record_ends_the_coordinator(cluster):
    fail_one_fsync(cluster, "/log/")
    await cluster.run("a", cluster.work("a"), nodes=["a"])
    assert isinstance(cluster.raised["a"], NotDurableError)


@pytest.mark.slow
@scenario
async def test_a_damaged_chunk_falls_back_to_the_previous_checkpoint(cluster):
    await interrupted(cluster)
    cluster.damage("/state/")
    cluster.outcome.may_end.set()
    await cluster.run_all()
    assert cluster.outcome.sum() == expected(100)


@scenario
async def test_a_damaged_chunk_is_refused_where_output_was_committed(cluster):
    class Transactional(Sums):
        async def __call__(self, epoch):
            epoch.sink("out", lambda transactions: None)
            await super().__call__(epoch)

    works = {name: Transactional(name, cluster.outcome, 100, pause_s=0.02) for name in NAMES}
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.run_all, works)
        await cluster.outcome.wait_saves(12)
        for name in NAMES:
            cluster.scopes[name].cancel()
    name = cluster.damage("/state/")
    await cluster.run_all(works)
    for error in cluster.raised.values():
        assert name in str(error)
        assert "written twice" in str(error)


@pytest.mark.slow
@scenario
async def test_a_damaged_newest_record_falls_back_to_the_previous_one(cluster):
    await interrupted(cluster)
    cluster.damage("/log/")
    cluster.outcome.may_end.set()
    await cluster.run_all()
    assert cluster.outcome.sum() == expected(100)


@scenario
async def test_another_number_of_vnodes_is_refused_on_all_nodes(cluster):
    await interrupted(cluster)
    await cluster.run_all(config=JobConfig(vnodes_max=64))
    kinds = {type(error) for error in cluster.raised.values()}
    assert kinds <= {ConfigError, WorkerError}
    assert all("256 vnodes" in str(error) for error in cluster.raised.values())


@scenario
async def test_a_node_with_a_different_store_is_refused(cluster):
    async with anyio.create_task_group() as tasks:
        for name in NAMES:
            store = FaultyStore(random.Random(0)) if name == "c" else None
            tasks.start_soon(partial(cluster.run, name, cluster.work(name), store=store))
    assert isinstance(cluster.raised["c"], ConfigError)
    assert "use the same store on all nodes" in str(cluster.raised["a"])


@pytest.mark.slow
@scenario
async def test_a_supervisor_replaces_a_node_by_another_one(cluster):
    """``b`` is killed, and ``c``, which was waiting, takes its place."""
    supervised = {"coordinator": "supervisor", "nodes": ["a", "b"]}
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(cluster.run, "supervisor", **supervised))
        for name in NAMES:
            tasks.start_soon(partial(cluster.run, name, cluster.work(name), **supervised))
        await cluster.outcome.wait_saves(6)
        cluster.network.host("b").crash()
        cluster.scopes["b"].cancel()
        cluster.jobs["supervisor"].set_nodes(["a", "c"])
        cluster.outcome.may_end.set()
    assert set(cluster.outcome.totals) == {"a", "c"}
    assert cluster.outcome.sum() == expected(100)


@scenario
async def test_a_replaced_coordinator_is_fenced(cluster):
    supervised = {"coordinator": "supervisor", "nodes": ["a"]}
    log = StoreLog(cluster.store, "sums")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(cluster.run, "supervisor", **supervised))
        tasks.start_soon(partial(cluster.run, "a", cluster.work("a"), **supervised))
        await cluster.outcome.wait_saves(2)
        newest = log.numbers()[-1]
        log.append(newest + 1, log.read(1))  # as the next one would
        while cluster.raised["supervisor"] is None:  # noqa: ASYNC110
            await anyio.sleep(0.1)
        cluster.scopes["a"].cancel()
    assert isinstance(cluster.raised["supervisor"], JobTakenError)


@pytest.mark.slow
@scenario
async def test_another_node_takes_over_when_only_the_coordinators_store_fails(cluster):
    """The coordinator's node and its connections stay up."""

    class FailingStore:
        def __getattr__(self, name):
            return getattr(cluster.store, name)

        def create(self, name, data):
            if "/log/" in name and cluster.outcome.saves > 6:
                raise StoreError(f"cannot write {name}")
            cluster.store.create(name, data)

    async with anyio.create_task_group() as tasks:
        for name in NAMES:
            how = {"store": FailingStore(), "linger_s": 20.0} if name == "a" else {}
            tasks.start_soon(partial(cluster.run, name, cluster.work(name), **how))
        with anyio.fail_after(10):
            await cluster.outcome.wait_saves(20)
        cluster.outcome.may_end.set()
    assert isinstance(cluster.raised["a"], StoreError)
    assert set(cluster.outcome.totals) == {"b", "c"}
    assert cluster.outcome.sum() == expected(100)


@scenario
async def test_a_waiting_node_sees_the_job_finish_despite_transient_store_errors(cluster):
    """No peer is left to notify it, so it must keep polling the store after an error."""
    log, refused = StoreLog(cluster.store, "sums"), []

    class FlakyStore:
        def __getattr__(self, name):
            return getattr(cluster.store, name)

        def names(self, prefix=""):
            if anyio.current_time() > started + 1 and len(refused) < 2:
                refused.append(prefix)
                raise StoreError("the store cannot be reached")
            return cluster.store.names(prefix)

    await interrupted(cluster)
    started = anyio.current_time()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(cluster.run, "a", cluster.work("a"), store=FlakyStore()))
        await anyio.sleep(3)
        end = Finished(
            job="sums", epoch=1, coordinator="b", incarnation="b", restores=log.numbers()[-1]
        )
        log.append(log.numbers()[-1] + 1, end)
    assert len(refused) == 2
    assert cluster.raised["a"] is None


@pytest.mark.slow
@scenario
async def test_the_job_recovers_although_a_function_ignores_cancellation(cluster):
    stuck = anyio.Event()

    async def hang(epoch):
        try:
            await cluster.work("a")(epoch)
        finally:
            with anyio.CancelScope(shield=True):
                await stuck.wait()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.run_all, {"a": hang})
        await cluster.outcome.wait_saves(6)
        cluster.network.host("c").crash()
        cluster.scopes["c"].cancel()
        cluster.outcome.may_end.set()
        await anyio.sleep(CONFIG.stuck_s + 1)
        stuck.set()
    assert set(cluster.outcome.totals) == {"a", "b"}


@pytest.mark.slow
def test_a_function_that_ignores_cancellation_is_logged(caplog):
    test_the_job_recovers_although_a_function_ignores_cancellation()
    assert "the function on a has not returned 10 s after cancellation" in caplog.text


@scenario
async def test_a_send_that_was_cancelled_half_way_ends_the_job(cluster):
    """Some nodes have part of the batch, and no source position records that."""

    class CancelledSend(Sums):
        async def read(self, epoch, rows):
            async with rows.source() as source:
                source._torn = True  # as a cancelled send leaves it
                await anyio.sleep_forever()

    works = {"a": CancelledSend("a", cluster.outcome, 100)}
    await cluster.run_all(works)
    assert isinstance(cluster.raised["a"], ClosedError)
    assert "cancelled half-way" in str(cluster.raised["b"])


@scenario
async def test_some_nodes_may_only_receive(cluster):
    class OneSource(Sums):
        async def __call__(self, epoch):
            self.totals.restore(epoch.state("sums"), epoch.store)
            inputs = epoch.nodes[:1]
            async with (
                epoch.exchange("by-key", ["key"], inputs=inputs) as rows,
                anyio.create_task_group() as tasks,
            ):
                if epoch.node in inputs:
                    tasks.start_soon(self.read, epoch, rows)
                await self.add_up(epoch, rows)

        def share(self, epoch):
            return SPLITS

    cluster.outcome.may_end.set()
    await cluster.run_all({name: OneSource(name, cluster.outcome, 40) for name in NAMES})
    assert cluster.outcome.sum() == expected(40)


@pytest.mark.slow
@scenario
async def test_orders_from_an_earlier_epoch_are_ignored(cluster):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.run_all)
        await cluster.outcome.wait_saves(6)
        stale = Orders(number=99, epoch=0, over=True, failure="nothing works here")
        for name in ("a", "c"):
            cluster.jobs["b"]._channel._send(name, stale)
        await cluster.outcome.wait_saves(6)
        cluster.outcome.may_end.set()
    assert cluster.outcome.sum() == expected(100)


@pytest.mark.slow
@scenario
async def test_a_job_is_run_once(cluster):
    cluster.outcome.may_end.set()
    await cluster.run_all()
    with pytest.raises(ClosedError, match="create a new Job"):
        await cluster.jobs["a"].run(None)


def test_a_log_without_a_valid_record_is_refused():
    store = FaultyStore(random.Random(0))
    store.create("sums/log/000000000001", b"what is this")
    with pytest.raises(CorruptObjectError, match="not a job log record"):
        read_history(StoreLog(store, "sums"))
