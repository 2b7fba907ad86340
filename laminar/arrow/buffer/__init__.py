"""Rows by partition, in memory and spilled to disk; shared by the fabric and the jobs."""
