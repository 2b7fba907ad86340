from laminar.hosting.agents.agent_pool import AgentPool
from laminar.hosting.agents.outages import FROZEN_MAX_S, lost_after_s

LOST_S = lost_after_s(30)


def test_queued_processes_are_assigned_to_free_agents():
    pool = AgentPool(30)
    for process in "xyz":
        pool.enqueue(process)
    assert pool.missing == 3
    for agent in ("a", "b", "c"):
        pool.launched(agent)
    assert pool.missing == 0
    pool.register("b")
    assert pool.assign() == [("b", "x")]
    assert pool.assign() == []
    pool.finished("b")
    assert pool.assign() == [("b", "y")]
    assert pool.drop("z")
    assert not pool.drop("y")
    assert (pool.agent_of("y"), pool.process_of("b"), pool.processes()) == ("b", "y", ["y"])


def test_an_externally_launched_agent_is_used():
    pool = AgentPool(30)
    pool.enqueue("x")
    pool.launched("never comes")
    pool.register("a pod")
    assert pool.assign() == [("a pod", "x")]
    pool.enqueue("y")
    assert pool.missing == 1


def test_a_disconnected_agent_is_lost_only_after_a_timeout():
    pool = AgentPool(30)
    pool.enqueue("x")
    pool.register("a")
    pool.disconnected("a", 1.0)
    assert pool.assign() == []
    pool.connected("a")
    assert pool.assign() == [("a", "x")]
    pool.disconnected("a", 2.0)
    pool.disconnected("a", 9.0)  # another failed attempt
    assert pool.lost(2.0 + LOST_S - 0.1) == []
    assert pool.lost(2.0 + LOST_S) == ["a"]
    assert pool.remove("a") == "x"
    assert pool.remove("a") is None


def test_a_frozen_agent_does_not_get_the_time_of_an_outage():
    pool = AgentPool(30)
    for name in ("frozen", "silent"):
        pool.register(name)
        pool.disconnected(name, 0.0, is_frozen=name == "frozen")
    assert pool.lost(FROZEN_MAX_S) == ["frozen"]
    assert (pool.is_cut_off("frozen"), pool.is_cut_off("silent")) == (False, True)


def test_agents_that_fail_to_start_together_are_one_round():
    pool = AgentPool(30)
    for name in "abcd":
        pool.launched(name)
    for name in "abc":
        pool.failed_to_start(name)
        pool.remove(name)
        pool.launched(name.upper())
    assert pool.failed_rounds == 1
    pool.failed_to_start("A")
    assert pool.failed_rounds == 2
    pool.register("d")
    pool.failed_to_start("B")
    assert pool.failed_rounds == 1
