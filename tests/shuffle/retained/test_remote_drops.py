"""Invariant: once a drop returns, no member holds the outputs, and all other outputs remain."""

import random

import pytest

import laminar
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import member, members, table


@pytest.mark.parametrize("seed", range(3))
async def test_any_node_frees_exactly_the_given_outputs(seed, tmp_path):
    rng, held = random.Random(seed), set()
    async with cluster("a", "b", "c") as nodes:
        for _ in range(40):
            node, name, action = rng.choice(nodes), rng.choice(["x", "y", "\ud800"]), rng.random()
            if action < 0.7:
                store = rng.choice([None, None, tmp_path])
                held.add(await node.write_shuffle(name, table(3), store=store))
            elif action < 0.8:
                await node.drop_shuffle(name)
                held -= {each for each in held if (each.name, each.node) == (name, node.id)}
            elif action < 0.9:
                await node.drop_shuffle(name, everywhere=True, store=tmp_path)
                held -= {each for each in held if each.name == name}
            else:
                dropped = [each for each in sorted(held, key=repr) if rng.random() < 0.5]
                await node.drop_outputs(2 * dropped)
                held -= set(dropped)
            listed = {output for each in nodes for output in await each.list_outputs()}
            assert listed == {each for each in held if each.node}
            assert len(list(tmp_path.rglob("*.blocks"))) == len(held - listed)


def test_many_outputs_are_dropped_and_a_departed_holder_is_skipped():
    with members("ab") as (driver, worker):
        outputs = [worker.write_shuffle("s", table(1)) for _ in range(600)]
        with member("c", driver.local_addr) as departed:
            driver.ready(3, timeout_s=60)
            outputs.append(departed.write_shuffle("s", table(1)))
        with pytest.raises(laminar.ConfigError, match="call drop_outputs"):
            driver.drop_output(outputs[0])
        driver.drop_outputs(iter(outputs))
        assert not worker.list_outputs()


def test_an_unreachable_holder_is_named_after_the_others_have_dropped():
    with members("abc") as (driver, worker, broken):
        outputs = [node.write_shuffle("s", table(1)) for node in (broken, worker)]
        broken._retained._server._drop = None  # so that it fails to answer
        with pytest.raises(laminar.RemoteError, match="cannot drop") as caught:
            driver.drop_outputs(outputs)
        assert (caught.value.peer, worker.list_outputs()) == ("c", [])
