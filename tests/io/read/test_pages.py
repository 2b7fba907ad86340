import zlib

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.io.read.parquet.pages import Pages, pages_of, peek_page, read_page


@pytest.mark.parametrize("options", [{}, {"write_page_checksum": True}, {"compression": "none"}])
@pytest.mark.parametrize("version", ["1.0", "2.0"])
def test_page_headers_give_page_sizes(tmp_path, options, version):
    values = [f"{i:04}" * 300_000 for i in range(5)]
    path = tmp_path / "x.parquet"
    table = pa.table({"long": values * 3, "few": [1, 2, 3] * 5})
    pq.write_table(table, path, data_page_version=version, **options)
    group = pq.read_metadata(path).row_group(0)
    with pa.OSFile(str(path)) as file:
        dictionary = peek_page(file, group.column(0).dictionary_page_offset)
        assert (dictionary.size_bytes, dictionary.values) == (5 * (4 + 1_200_000), 5)
        assert peek_page(file, group.column(0).data_page_offset).values == 15
        assert pages_of(file, group.column(0)).dictionary_bytes == dictionary.size_bytes
        with pytest.raises(ValueError, match="no page header"):
            peek_page(file, group.column(0).data_page_offset + 1)


@pytest.mark.parametrize("version", ["1.0", "2.0"])
def test_the_start_of_a_header_says_the_same_as_all_of_it(tmp_path, version):
    path = tmp_path / "x.parquet"
    options = {"use_dictionary": False, "write_page_checksum": True, "data_page_version": version}
    pq.write_table(pa.table({"long_statistics": ["a" * 2000, "b" * 2000]}), path, **options)
    chunk = pq.read_metadata(path).row_group(0).column(0)
    offset, content = chunk.data_page_offset, path.read_bytes()
    page = read_page(pa.BufferReader(content), offset)
    assert page.start + page.stored_bytes == offset + chunk.total_compressed_size
    assert page.checksum == zlib.crc32(content[page.start : page.start + page.stored_bytes])
    assert peek_page(pa.BufferReader(content), offset) == page._replace(start=0)
    for length in range(12):  # some of these end within a number
        truncated = pa.BufferReader(content[: offset + length])
        assert read_page(truncated, offset) is None
        with pytest.raises(ValueError, match="no page header"):
            peek_page(truncated, offset)


def test_held_and_peak_bytes_follow_the_page_sizes():
    assert Pages(dictionary_bytes=10, data_bytes=1).held_bytes == 20
    assert Pages(dictionary_bytes=0, data_bytes=10).held_bytes == 10
    assert Pages(dictionary_bytes=0, data_bytes=10).peak_bytes == 20
