import subprocess
import sys

MIB = 1 << 20
PROGRAM = """
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
print(peak_rss_bytes())
block = bytearray(b"x") * (64 << 20)
print(rss_bytes())
del block
print(peak_rss_bytes())
"""


def test_peak_rss_grows_with_touched_memory():
    """In a process of its own: in this one, threads of other tests take and free memory."""
    output = subprocess.check_output([sys.executable, "-c", PROGRAM])
    before, held, peak = map(int, output.split())
    assert before > MIB
    assert min(held, peak) >= before + 32 * MIB
