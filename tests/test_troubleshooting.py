"""The troubleshooting guide quotes messages that exist in the source."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent


def messages(node):
    """Yield string literals other than docstrings, with an ellipsis for each placeholder."""
    match node:
        case ast.Expr(value=ast.Constant()):
            return
        case ast.Constant(value=str(text)):
            yield re.sub(r"%[sdrg]", "…", text)
        case ast.JoinedStr(values=parts):
            yield "".join(part.value if isinstance(part, ast.Constant) else "…" for part in parts)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from messages(child)


@pytest.mark.slow
def test_quoted_messages_exist():
    guide = (ROOT / "docs/guides/troubleshooting.md").read_text(encoding="utf-8")
    quoted = re.findall(r"^\| `(.+?)` \|", guide, re.MULTILINE)
    source = "\n".join(
        message
        for path in (ROOT / "laminar").rglob("*.py")
        for message in messages(ast.parse(path.read_bytes()))
    )
    assert quoted
    assert [message for message in quoted if message not in source] == []
