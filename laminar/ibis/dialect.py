"""The sqlglot dialect in which Ibis writes queries, and reads the text given to ``sql``."""

from __future__ import annotations

from typing import Any, ClassVar

import datafusion.functions
import sqlglot.expressions as sge
from ibis.backends.sql.dialects import DataFusion

from laminar.query.corrections.binding.macros import DEFINITIONS
from laminar.query.engine import SPARK_FUNCTIONS

# Asking a session for its functions would start DataFusion's threads during the import.
_OWN_FUNCTIONS = {*datafusion.functions.__all__, *SPARK_FUNCTIONS, *DEFINITIONS}
_OWN_FUNCTIONS -= {"array", "is_nan"}  # only in the Python API


class Laminar(DataFusion):  # type: ignore[misc]
    """Omits the translations for PostgreSQL that change a result, or that Laminar cannot run."""

    TIME_MAPPING: ClassVar[dict[str, str]] = {}

    class Parser(DataFusion.parser_class):  # type: ignore[misc]
        """Keeps calls of Laminar's functions: a translated ``date_add(d, 1)`` adds a second."""

        FUNCTIONS: ClassVar[dict[str, Any]] = {
            name: build
            for name, build in DataFusion.parser_class.FUNCTIONS.items()
            if name.lower() not in _OWN_FUNCTIONS
            or name in DataFusion.parser_class.FUNCTION_PARSERS
        }

    class Generator(DataFusion.Generator):  # type: ignore[misc]
        """Keeps ``QUALIFY``, ``TRY_CAST`` and ``IGNORE NULLS``, and rounds floats as floats."""

        TRANSFORMS = DataFusion.Generator.TRANSFORMS.copy()
        del TRANSFORMS[sge.Select], TRANSFORMS[sge.TryCast], TRANSFORMS[sge.Round]
        TRANSFORMS[sge.IgnoreNulls] = lambda self, node: f"{self.sql(node.this)} IGNORE NULLS"
