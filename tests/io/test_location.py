import pytest

from laminar.io.location import shown, with_access_of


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
    assert shown(uri) == text


ACCOUNT = "shop.dfs.core.windows.net"


@pytest.mark.parametrize(
    ("table", "name", "opened"),
    [
        ("s3://k:se/c?t@lake/t?region=r", "s3a://data/f", "s3a://k:se%2Fc%3Ft@data/f?region=r"),
        ("s3://lake/t?region=r", "s3://lake/a%3Fb", "s3://lake/a%3Fb?region=r"),
        ("s3://k:s@lake/t?region=r", "gs://lake/f", None),
        ("s3://k:s@lake/t?region=r", "/data/f", None),
        ("iceberg:lake.shop.t", "s3://lake/f", None),
        (f"abfss://a:s@{ACCOUNT}/t", f"abfs://b@{ACCOUNT}/f", f"abfs://b:s@{ACCOUNT}/f"),
        (f"abfss://a:s@{ACCOUNT}/t", f"abfss://a@other{ACCOUNT}/f", None),
    ],
)
def test_a_file_gets_the_credentials_of_its_table_within_one_service(table, name, opened):
    assert with_access_of(table, name) == (opened or name)
