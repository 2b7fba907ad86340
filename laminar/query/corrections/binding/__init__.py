"""Translates the parser's tree to the algebra, resolving names as SQL defines."""
