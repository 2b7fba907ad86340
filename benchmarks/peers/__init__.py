"""The code of the child processes: one module per system, with its heavy imports."""
