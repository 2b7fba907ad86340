"""``laminar doctor``: probes of a cluster, a node's answers to them, and the diagnosis."""
