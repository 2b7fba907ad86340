import pytest

from tests.interop.kafka.broker import MISSING, Broker, available


@pytest.fixture(scope="session")
def broker(tmp_path_factory):
    if not available():
        pytest.skip(MISSING)
    with Broker(tmp_path_factory.mktemp("kafka")) as running:
        yield running
