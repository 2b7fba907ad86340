"""A query as relational algebra, in which every column has a name of its own."""
