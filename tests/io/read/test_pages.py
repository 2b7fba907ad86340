import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.io.read.parquet.pages import Pages, page_header, pages_of


@pytest.mark.parametrize("options", [{}, {"write_page_checksum": True}, {"compression": "none"}])
@pytest.mark.parametrize("version", ["1.0", "2.0"])
def test_page_headers_give_page_sizes(tmp_path, options, version):
    values = [f"{i:04}" * 300_000 for i in range(5)]
    path = tmp_path / "x.parquet"
    table = pa.table({"long": values * 3, "few": [1, 2, 3] * 5})
    pq.write_table(table, path, data_page_version=version, **options)
    group = pq.read_metadata(path).row_group(0)
    with pa.OSFile(str(path)) as file:
        dictionary = page_header(file, group.column(0).dictionary_page_offset)
        assert dictionary == (5 * (4 + 1_200_000), 5)
        assert page_header(file, group.column(0).data_page_offset).values == 15
        assert pages_of(file, group.column(0)).dictionary_bytes == dictionary.size_bytes
        with pytest.raises(ValueError, match="no page header"):
            page_header(file, group.column(0).data_page_offset + 1)


def test_held_and_peak_bytes_follow_the_page_sizes():
    assert Pages(dictionary_bytes=10, data_bytes=1).held_bytes == 20
    assert Pages(dictionary_bytes=0, data_bytes=10).held_bytes == 10
    assert Pages(dictionary_bytes=0, data_bytes=10).peak_bytes == 20
