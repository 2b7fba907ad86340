"""Laminar and its peers on one machine: ``python -m benchmarks``.

Each module in ``document.SECTIONS`` has ``contests(settings)``, which must not read its input, and
optionally a ``METHOD`` text. ``peers`` has the code of the child processes. ``contest`` alternates
the contestants, ``stats`` computes ratios, ``process`` manages children, ``data`` generates input,
``report`` formats tables, and ``document`` saves results and builds the pages in ``docs/``.
"""
