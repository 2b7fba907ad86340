"""Arrow batches as bytes and in memory: the IPC codec, compression and partition buffers.

The data plane, the file writers and keyed state share this package. It uses no network.
"""
