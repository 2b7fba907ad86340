"""A worker recognises a full disk by the system's text within the errors of its engines."""

from pathlib import Path

import duckdb
import pyarrow as pa
import pytest

from laminar.batch.worker.executor import is_disk_full

pytestmark = pytest.mark.skipif(
    not Path("/dev/full").exists(), reason="NOT TESTED: needs Linux's /dev/full"
)


def write_with_pyarrow(path):
    with pa.OSFile(str(path), "wb") as file:
        file.write(b"rows")


def write_with_duckdb(path):
    with duckdb.connect() as connection:
        connection.execute(f"COPY (SELECT 1) TO '{path}' (FORMAT csv, USE_TMP_FILE false)")


@pytest.mark.parametrize("write", [write_with_pyarrow, write_with_duckdb])
def test_a_full_disk_is_distinguished_from_other_write_errors(write, tmp_path):
    (tmp_path / "full").symlink_to("/dev/full")  # an engine may delete the file that it fails on
    with pytest.raises((OSError, duckdb.Error)) as full_disk:
        write(tmp_path / "full")
    assert is_disk_full(full_disk.value)

    with pytest.raises((OSError, duckdb.Error)) as missing_folder:
        write(tmp_path / "missing" / "file")
    assert not is_disk_full(missing_folder.value)
