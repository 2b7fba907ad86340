import os

import pytest

from laminar.errors import ConfigError
from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings
from laminar.storage.cloud.object_store import ObjectStore


@pytest.fixture(autouse=True)
def config(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("AWS_") and "METADATA" not in name]:
        monkeypatch.delenv(name)
    file = tmp_path / "config"
    file.write_text("[profile p]\nendpoint_url = https://profile\naws_access_key_id = 100%\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(file))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    monkeypatch.setenv("AWS_PROFILE", "p")
    return file


def test_the_uri_overrides_the_environment_which_overrides_the_profile(monkeypatch):
    assert aws_settings("s3://b") == {ENDPOINT: "https://profile", "aws_access_key_id": "100%"}
    monkeypatch.setenv("AWS_ENDPOINT_URL", "https://variable")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "every library reads it")
    assert aws_settings("s3://b") == {ENDPOINT: "https://variable"}
    assert aws_settings("s3://id:a%2Fb@b?endpoint_override=uri:1&scheme=http&region=r") == {
        ENDPOINT: "http://uri:1",
        "aws_allow_http": "true",
        "aws_region": "r",
        "aws_access_key_id": "id",
        "aws_secret_access_key": "a/b",
    }
    assert aws_settings("gs://b") == {}


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("[profile q]", "AWS_PROFILE is 'p', which is not in"),
        ("x", "is not a valid AWS profile file"),
    ],
)
def test_a_profile_that_cannot_be_read_is_named(config, text, why):
    config.write_text(text)
    with pytest.raises(ConfigError, match=why):
        aws_settings("s3://b")


def test_the_profile_does_not_override_variables_that_libraries_read(monkeypatch, config):
    monkeypatch.setenv("AWS_ENDPOINT", "https://variable")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", "token")
    assert aws_settings("s3://b") == {}
    config.unlink()
    assert aws_settings("s3://b") == {}


def test_a_store_does_not_show_the_secret_in_its_uri():
    assert str(ObjectStore("s3://id:secret@b/x")) == "s3://b/x"
