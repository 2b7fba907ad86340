"""Starts the sampler in every worker. Copied next to it as ``sitecustomize.py``."""

import ctypes
import mmap
import os
import sys
from importlib import _bootstrap

FOLDER = os.path.dirname(__file__)
sampler = ctypes.PyDLL(f"{FOLDER}/sampler.so")
# A mapping, because forked workers close the descriptors that they inherit.
with open(f"{FOLDER}/counts", "r+b") as file:
    counts = ctypes.c_char.from_buffer(mmap.mmap(file.fileno(), 0))
find_and_load = _bootstrap._find_and_load


def unsampled_import(*arguments):
    sampler.add_imports(1)
    try:
        return find_and_load(*arguments)
    finally:
        sampler.add_imports(-1)


def start():
    _bootstrap._find_and_load = unsampled_import  # every way to import a new module calls it
    if sampler.start(ctypes.byref(counts), ctypes.pythonapi.PyGILState_Check):
        raise OSError("cannot start the profiling timer")


os.register_at_fork(after_in_child=start)
if "laminar.repartition" in sys.orig_argv:  # a worker that is not forked
    start()
