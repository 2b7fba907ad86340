"""Without an endpoint, Arrow asks AWS for a bucket's region. In this network, that must fail."""

import pytest

from benchmarks.namespace import is_isolated
from laminar.errors import InputError
from laminar.io.read.sources import locate
from laminar.storage.cloud.failures import Failure, by_words

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(
        not is_isolated(), reason="NOT TESTED outside a network namespace: make test-interop"
    ),
]


def test_a_failed_lookup_is_transient_and_not_an_invalid_uri(monkeypatch):
    monkeypatch.delenv("AWS_ENDPOINT_URL", raising=False)
    with pytest.raises(OSError, match="region") as caught:
        locate("s3://unreachable-lake/table")
    assert not isinstance(caught.value, InputError)
    assert by_words(caught.value) is Failure.UNREACHABLE
