"""Checksums of stored objects."""

import pyarrow as pa
import pytest

from laminar.errors import CorruptObjectError
from laminar.storage.store import checksum, verify


def test_the_checksum_is_crc32_however_the_data_is_split():
    assert checksum(b"123456789") == 0xCBF43926
    assert checksum([b"1234", pa.py_buffer(b""), memoryview(b"56789")]) == 0xCBF43926


def test_altered_data_is_named():
    verify("job/state/1", b"123456789", 0xCBF43926)
    with pytest.raises(CorruptObjectError, match="job/state/1 is corrupt"):
        verify("job/state/1", b"123456780", 0xCBF43926)
