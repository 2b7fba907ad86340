"""The inputs of a query: which of their files and row groups it needs, and how tasks get them."""
