"""The ``--where`` filter: parsing, evaluation and pruning."""
