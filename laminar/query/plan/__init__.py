"""DataFusion's physical plan as a value, and its division into stages. Pure."""
