"""Laminar recognises CPython's import machinery and frozen modules by their file names."""

import posixpath

from laminar.compute.resume.function_digest import digest_of


def test_the_code_of_a_frozen_module_is_not_part_of_a_digest():
    def digest_of_caller(callee):
        return digest_of(lambda: callee("path"))

    assert digest_of_caller(posixpath.basename) == digest_of_caller(posixpath.dirname)
    assert digest_of_caller(lambda path: 1) != digest_of_caller(lambda path: 2)
