"""Each rule replaces an expression or an operator with one that DataFusion gets right."""
