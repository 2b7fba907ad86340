"""Temporary folders outlive neither their block nor, at the next start, their process."""

import os
import subprocess
import sys
from pathlib import Path

from laminar.io.write.temporary_folder import temporary_folder

OWNER = """
import sys
from laminar.io.write.temporary_folder import temporary_folder

with temporary_folder() as folder:
    (folder / "rows").write_text("kept")
    print(folder / "rows", flush=True)
    sys.stdin.read()
"""


def test_only_the_folder_of_a_killed_process_is_deleted(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    (tmp_path / "laminar-notes").mkdir()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", OWNER], **pipes) as owner:
        rows = Path(owner.stdout.readline().strip())
        with temporary_folder() as first, temporary_folder():
            assert os.listdir(first) == []
            assert rows.read_text() == "kept"
        owner.kill()
    assert rows.exists()
    with temporary_folder():
        assert not rows.exists()
    assert os.listdir(tmp_path) == ["laminar-notes"]
