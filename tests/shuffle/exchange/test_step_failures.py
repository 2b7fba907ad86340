"""An error reaches the call that caused it, and costs no held row of another. In virtual time."""

import anyio
import pyarrow as pa
import pytest

from laminar import CustomPartitioner, HashPartitioner, RangePartitioner, SinglePartitioner
from laminar.errors import (
    BatchTooLargeError,
    ChannelClosedError,
    ChannelEndedError,
    ConfigError,
    PartitionerMismatchError,
    PeerLostError,
    RemoteError,
    SchemaError,
    UnsupportedKeyError,
)
from laminar.shuffle.exchange.steps import LINGER_S
from tests.shuffle.exchange.stepping import (
    CONSUMERS,
    by_parity,
    fabric_of,
    keyed,
    settle,
    simulated,
)
from tests.wiring import KIB, MIB


def rows_in(batches):
    return [row for batch in batches for row in batch["row"].to_pylist()]


async def check_that_only_it_fails(fabric, data, error):
    await fabric.hold_rows()
    with pytest.raises(error):
        await fabric.exchange.send(data)
    for start in (12, 16, 20):
        await fabric.exchange.send(keyed(start))
    await fabric.finish()
    assert fabric.all_rows() == list(range(24))


@pytest.mark.parametrize("as_table", [False, True])
@pytest.mark.parametrize("wrong", ["missing", "ambiguous", "text for ranges"])
@simulated
async def test_a_wrong_key_fails_only_its_call(simulation, wrong, as_table):
    partitioner = HashPartitioner(["key"], CONSUMERS)
    data = keyed(100).drop_columns("key")
    if wrong == "ambiguous":
        data = keyed(100).append_column("key", pa.array(range(4)))
    elif wrong == "text for ranges":
        partitioner = RangePartitioner(["key"], CONSUMERS, pa.table({"key": [10]}))
        data = data.append_column("key", pa.array("wxyz"))
    async with fabric_of(simulation, partitioner) as fabric:
        data = pa.Table.from_batches([data, data]) if as_table else data
        await check_that_only_it_fails(fabric, data, UnsupportedKeyError)


@pytest.mark.parametrize("wrong", ["raises", "out of range", "too few"])
@simulated
async def test_a_failing_function_fails_only_its_call_and_sees_each_batch_once(simulation, wrong):
    seen = []

    def choose(batch):
        seen.append(batch)
        keys = batch["key"].to_numpy()
        if keys[0] < 100:
            return keys % 2
        if wrong == "raises":
            raise ZeroDivisionError
        return keys if wrong == "out of range" else [0]

    async with fabric_of(simulation, CustomPartitioner(choose, CONSUMERS)) as fabric:
        error = ZeroDivisionError if wrong == "raises" else ConfigError
        await check_that_only_it_fails(fabric, keyed(100), error)
    assert seen == [keyed(start) for start in (0, 4, 8, 100, 12, 16, 20)]


@simulated
async def test_a_row_that_fits_no_frame_fails_only_its_call(simulation):
    def padded(row, size):
        return pa.record_batch({"row": [row], "text": ["x" * size]})

    settings = {"max_frame_bytes": 64 * KIB, "target_frame_bytes": 16 * KIB}
    async with fabric_of(simulation, SinglePartitioner("b"), **settings) as fabric:
        for row in range(3):
            await fabric.exchange.send(padded(row, 1))
        assert fabric.held_bytes
        with pytest.raises(BatchTooLargeError):
            await fabric.exchange.send(padded(100, 65 * KIB))
        await fabric.exchange.send(padded(3, 1))
        await fabric.finish()
        assert fabric.rows("b") == [0, 1, 2, 3]


@simulated
async def test_a_dictionary_that_fits_no_frame_fails_only_its_call(simulation):
    def encoded(row, size):
        text = pa.DictionaryArray.from_arrays([0], pa.array(["x" * size]))
        return pa.record_batch({"row": [row], "text": text})

    settings = {"max_frame_bytes": 64 * KIB, "target_frame_bytes": 16 * KIB}
    async with fabric_of(simulation, SinglePartitioner("b"), **settings) as fabric:
        for row in range(3):
            await fabric.exchange.send(encoded(row, 1))
        assert fabric.held_bytes
        large = encoded(100, 65 * KIB)
        for _ in range(2):  # the second time, the dictionary is a known one
            with pytest.raises(BatchTooLargeError):
                await fabric.exchange.send(large)
            await fabric.exchange.watermark(1)
        await fabric.exchange.send(encoded(3, 1))
        await fabric.finish()
        assert fabric.rows("b") == [0, 1, 2, 3]


@pytest.mark.parametrize("wrong", ["type", "size"])
@simulated
async def test_a_schema_that_only_local_rows_can_have_fails_the_call_with_remote_ones(
    simulation, wrong
):
    def unsendable(start, key):
        batch = keyed(start, key=key)
        if wrong == "size":
            return batch.replace_schema_metadata({"note": "x" * 65 * KIB})
        twice = pa.DictionaryArray.from_arrays([0] * 4, pa.array(["x"]).dictionary_encode())
        return batch.append_column("twice", twice)

    settings = {"max_frame_bytes": 64 * KIB, "target_frame_bytes": 16 * KIB}
    async with fabric_of(simulation, by_parity(("a", "b")), **settings) as fabric:
        for start in (0, 4, 8):
            await fabric.exchange.send(unsendable(start, key=0))
        with pytest.raises(SchemaError if wrong == "type" else BatchTooLargeError):
            await fabric.exchange.send(unsendable(100, key=1))
        await fabric.exchange.send(keyed(12))
        await fabric.finish()
        assert fabric.all_rows() == list(range(16))


@simulated
async def test_a_key_type_that_first_has_values_in_a_small_batch_is_checked(simulation):
    def text_keyed(row, key):
        return pa.record_batch({"row": [row], "key": pa.array([key], pa.string())})

    async with fabric_of(simulation, HashPartitioner(["key"], CONSUMERS)) as fabric:
        await fabric.exchange.send(keyed(0))
        for row in (4, 5, 6):
            await fabric.exchange.send(text_keyed(row, None))
        assert fabric.held_bytes
        with pytest.raises(PartitionerMismatchError):
            await fabric.exchange.send(text_keyed(7, "seven"))


@simulated
async def test_an_idle_input_refuses_rows_after_it_has_sent_the_held_ones(simulation):
    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        await fabric.exchange.idle()
        with pytest.raises(ConfigError, match="idle"):
            await fabric.exchange.send(keyed(100))
        await fabric.exchange.watermark(12)
        await fabric.exchange.send(keyed(12))
        await fabric.finish()
        assert fabric.all_rows() == list(range(16))


@simulated
async def test_rows_after_the_end_are_refused(simulation):
    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        await fabric.exchange.end()
        for _ in range(2):
            with pytest.raises(ChannelEndedError):
                await fabric.exchange.send(keyed(100, key=0))
        await settle()
        assert fabric.all_rows() == list(range(12))


@pytest.mark.parametrize("call", ["batch", "large batch", "table", "watermark", "end"])
@simulated
async def test_a_cancelled_call_loses_no_held_row(simulation, call):
    async with fabric_of(simulation) as fabric:
        exchange = fabric.exchange
        await fabric.hold_rows()
        with anyio.CancelScope() as scope:
            scope.cancel()
            if call == "batch":
                await exchange.send(keyed(12))
            elif call == "large batch":
                await exchange.send(keyed(12, 100_000))
            elif call == "table":
                await exchange.send(pa.Table.from_batches([keyed(12), keyed(16)]))
            else:
                await (exchange.end() if call == "end" else exchange.watermark(1))
        await settle()
        rows = fabric.all_rows()
        assert rows[:12] == list(range(12))
        assert len(set(rows)) == len(rows)


@simulated
async def test_a_stream_that_raises_keeps_its_rows_in_order_with_later_calls(simulation):
    def batches():
        yield keyed(12)
        raise ZeroDivisionError

    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        with pytest.raises(ZeroDivisionError):
            await fabric.exchange.send(
                pa.RecordBatchReader.from_batches(keyed(0).schema, batches())
            )
        await fabric.exchange.send(keyed(16))
        await fabric.finish()
        assert fabric.rows("b") == list(range(0, 20, 2))


@pytest.mark.parametrize("batches_per_call", [1, 7, 400])
@simulated
async def test_a_failed_call_returns_exactly_its_own_unsent_rows(simulation, batches_per_call):
    async with fabric_of(simulation, window_bytes=32 * KIB) as fabric:
        await fabric.hold_rows()
        fabric.kill("c")
        rows = range(12)
        with pytest.raises(PeerLostError) as caught:  # noqa: PT012
            while True:
                rows = range(rows.stop, rows.stop + 40 * batches_per_call)
                batches = [keyed(start, 40) for start in rows[::40]]
                reader = pa.RecordBatchReader.from_batches(batches[0].schema, batches)
                await fabric.exchange.send(reader if batches_per_call > 1 else batches[0])
        assert caught.value.unsent.keys() == {"c"}
        assert rows_in(caught.value.unsent["c"]) == list(rows[1::2])
        assert {part.schema for part in caught.value.unsent["c"]} == {keyed(0).schema}
        await settle()
        assert fabric.rows("b") == list(range(0, rows.stop, 2))


@pytest.mark.parametrize("how", ["restart", "close"])
@simulated
async def test_a_loss_while_rows_are_held_is_raised_by_the_next_send(simulation, how):
    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        if how == "restart":
            fabric.kill("c")
            await anyio.sleep(LINGER_S / 10)
            await fabric.tasks.start(fabric.run_consumer, "c")
        else:
            fabric.consumers["c"].fail(ConfigError("broken"))
        with pytest.raises(RemoteError) as caught:  # noqa: PT012
            for start in range(12, 8000, 4):
                await fabric.exchange.send(keyed(start))
                await anyio.sleep(LINGER_S / 10)
        assert caught.value.peer == "c"
        assert isinstance(caught.value, ChannelClosedError) == (how == "close")
        assert rows_in(caught.value.unsent["c"]) == [start + 1, start + 3]
        await settle()
        assert fabric.rows("b") == list(range(0, start + 4, 2))


@simulated
async def test_held_rows_for_a_dead_node_are_reported_by_a_flush(simulation):
    async with fabric_of(simulation) as fabric:
        for start in (0, 4, 8):
            await fabric.exchange.send(keyed(start, key=start // 8))
        assert fabric.held_bytes
        fabric.kill("c")
        with pytest.raises(PeerLostError):
            await fabric.sender.flush()
        assert fabric.rows("b") == list(range(8))


@simulated
async def test_a_readmitted_node_gets_exactly_the_rows_that_were_sent_afterwards(simulation):
    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        fabric.kill("c")
        fabric.exchange.dismiss("c")
        await settle()
        await fabric.tasks.start(fabric.run_consumer, "c")
        for start in (12, 16, 20):
            await fabric.exchange.send(keyed(start))
        assert fabric.held_bytes
        fabric.exchange.readmit("c", 2)
        for start in (24, 28, 32):
            await fabric.exchange.send(keyed(start))
        await fabric.finish()
        assert fabric.rows("b") == list(range(0, 36, 2))
        assert fabric.rows("c") == list(range(25, 36, 2))


@simulated
async def test_a_dismissal_resumes_a_send_that_waits_behind_a_step(simulation):
    async with fabric_of(simulation, window_bytes=32 * KIB) as fabric:
        fabric.stalled.add("c")

        async def dismiss_later():
            await settle()
            fabric.exchange.dismiss("c")

        fabric.tasks.start_soon(dismiss_later)
        began = anyio.current_time()
        for start in range(0, 20_000, 100):
            await fabric.exchange.send(keyed(start, 100))
        assert anyio.current_time() - began >= 0.5
        await fabric.finish()
        assert fabric.rows("b") == list(range(0, 20_000, 2))


@simulated
async def test_a_consumer_that_stops_receiving_costs_the_others_no_row(simulation):
    async with fabric_of(simulation, network_memory_bytes=MIB) as fabric:
        await fabric.hold_rows()
        fabric.consumers["c"].stop_receiving()
        for start in range(12, 812, 4):
            await fabric.exchange.send(keyed(start))
            await anyio.sleep(LINGER_S / 20)
        await fabric.finish()
        assert fabric.rows("b") == list(range(0, 812, 2))
        assert fabric.sender.statistics().memory_bytes == 0
