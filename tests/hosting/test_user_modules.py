"""The user's modules, packed in one process and imported in another."""

import shutil
import subprocess
import sys

from laminar.hosting import user_modules

DRIVER = {
    "main.py": "import sys; sys.path.append('site-packages')\n"
    "import shop, space.inner.leaf, library\n"
    "from laminar.hosting.user_modules import pack_modules\n"
    "def later():\n    import os as system, lazy, absent\n"
    "print(pack_modules())",
    "shop/__init__.py": "",
    "shop/rates.py": "# coding: latin-1\nfrom .deep import RATE\nNAME = 'café'",
    "shop/deep/__init__.py": "RATE = 7",
    "space/inner/leaf.py": "def leaf(): return 3",
    "lazy.py": "VALUE = 5",
    "unrelated.py": "",
    "site-packages/library.py": "",
}
WORKER = {
    "main.py": """
from laminar.hosting.user_modules import install_modules
install_modules(input())
import importlib.util, inspect, pkgutil, lazy, shop.rates
from importlib.resources import files
from space.inner.leaf import leaf
print(shop.rates.NAME, shop.rates.RATE, lazy.VALUE, inspect.getsource(leaf).strip())
print(pkgutil.get_data("shop", "data.txt"), files("shop").joinpath("data.txt").read_text())
print(*map(importlib.util.find_spec, ["unrelated", "library"]))
""",
    "shop/__init__.py": "raise RuntimeError('out of date')",
    "shop/data.txt": "local",
}


def run(folder, files, given=""):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, encoding="latin-1")
    printed = subprocess.check_output(
        [sys.executable, "main.py"], cwd=folder, input=given, text=True
    )
    shutil.rmtree(folder)
    return printed


def test_workers_import_the_drivers_source_and_read_their_own_data_files(tmp_path):
    assert run(tmp_path / "worker", WORKER, run(tmp_path / "driver", DRIVER)).splitlines() == [
        "café 7 5 def leaf(): return 3",
        "b'local' local",
        "None None",
    ]


def test_source_past_the_limit_is_not_sent(monkeypatch, caplog):
    monkeypatch.setattr(user_modules, "SOURCE_BYTES_MAX", 10)
    assert user_modules.pack_modules() == ""
    assert "install them on every machine" in caplog.text
