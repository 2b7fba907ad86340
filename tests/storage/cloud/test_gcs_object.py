"""Which reads from Google are conditional, and which need no second request."""

import pytest

from laminar.storage.cloud.conditional_reads import conditional_object
from laminar.storage.cloud.gcs_object import names_generation
from tests.storage.gcs_gateway import json_tag


@pytest.mark.parametrize(
    ("tag", "generation"),  # from responses of the real service
    [("CILF/7O+pIcDEAE=", 1720889888465538), ("CJCarqLQ6PsCEAE=", 1670454587395344)],
)
def test_a_tag_names_only_its_own_generation(tag, generation):
    assert json_tag(generation) == tag
    assert names_generation(tag, str(generation))
    others = [str(generation ^ 1 << bit) for bit in range(64)]
    assert not any(names_generation(tag, other) for other in [*others, None, "", "-1"])
    assert not names_generation("not Base64", str(generation))


def test_arrow_reads_if_only_it_knows_a_setting(monkeypatch):
    uri = "gs://anonymous@lake/x?endpoint_override=127.0.0.1:1&retry_limit_seconds=1"
    assert conditional_object(f"{uri}&unknown=1") is None
    monkeypatch.setenv("CLOUD_STORAGE_EMULATOR_ENDPOINT", "http://127.0.0.1:1")
    assert conditional_object(uri) is None
