"""Compression on a connection: frame bodies, and the measured rate of the link.

The codec is in :mod:`laminar.arrow.compression`.
"""
