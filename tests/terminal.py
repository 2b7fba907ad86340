"""A fake terminal, and what a real one would show."""

import io
import re


class Terminal(io.StringIO):
    def isatty(self):
        return True


def visible_lines(output):
    """The lines that remain after the cursor movements and erasures in ``output``."""
    lines, row = [""], 0
    for part in re.split(r"(\n|\r|\x1b\[[?\d;]*\w)", output):
        if part == "\n":
            row += 1
            lines += [""] * (row == len(lines))
        elif part == "\x1b[1A":
            row -= 1
        elif part == "\x1b[2K":
            lines[row] = ""
        elif not part.startswith(("\r", "\x1b")):
            lines[row] += part
    return "\n".join(lines).rstrip("\n").splitlines()
