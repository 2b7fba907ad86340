"""``laminar.sql`` on real Ray and Dask clusters."""

from tests.query.kills import check_kill, write_input


def test_a_query_survives_the_loss_of_a_worker(servers, tmp_path):
    inputs, on = write_input(tmp_path, 20_000), {"on": servers.on, "scheduler": servers.address}
    assert check_kill(inputs, tmp_path / "out", lambda it: len(it.stages) == 2, workers=2, **on)
