import pytest

from laminar.repartition.worker.cpu_load import PERIOD_S, CpuLoad


class Clocks:
    def __init__(self, cores):
        self.now = self.cpu_s = 100.0
        self.load = CpuLoad(cores, lambda: self.now, lambda: self.cpu_s)

    def after(self, seconds, busy_cores):
        self.now += seconds
        self.cpu_s += seconds * busy_cores
        return self.load.is_saturated()


@pytest.mark.parametrize("cores", [1, 4])
def test_saturation_follows_the_last_complete_period(cores):
    clocks = Clocks(cores)
    assert not clocks.after(PERIOD_S / 2, cores)
    assert clocks.after(PERIOD_S, cores)
    assert clocks.after(PERIOD_S / 2, 0)
    assert not clocks.after(PERIOD_S, cores * 0.9)
    assert clocks.after(60, cores * 0.9)
    assert not clocks.after(PERIOD_S, cores * 0.75)
