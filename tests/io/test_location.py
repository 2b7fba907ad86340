import pytest

from laminar.io.location import display_name


@pytest.mark.parametrize(
    ("uri", "text"),
    [
        ("s3://key:se/cr@et@lake/x?region=r", "s3://lake/x"),
        ("gs://anonymous@lake/x", "gs://lake/x"),
        ("s3://lake/ada@example.org/x", "s3://lake/ada@example.org/x"),
        ("abfss://raw@shop.dfs.core.windows.net/x", "abfss://raw@shop.dfs.core.windows.net/x"),
        ("abfss://raw:k/ey@shop.dfs.core.windows.net/x", "abfss://raw@shop.dfs.core.windows.net/x"),
    ],
)
def test_a_uri_is_shown_without_credentials_but_identifies_its_location(uri, text):
    assert display_name(uri) == text
