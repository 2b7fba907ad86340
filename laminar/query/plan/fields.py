"""The field numbers that Laminar uses from ``datafusion.proto`` and ``datafusion_common.proto``.

A class stands for a message or an enum, and an attribute for one of its fields or values. Both are
named as in those files. ``tests/verify/test_plan_fields.py`` checks the numbers against the files,
and lists the few names that differ.
"""

# ruff: noqa: D101

from enum import IntEnum

# -- operators -----------------------------------------------------------------------------------


class Kind(IntEnum):
    """The kinds of ``PhysicalPlanNode`` whose partitions may run in different processes.

    A query with any other operator runs in one task.
    """

    PARQUET_SCAN = 1
    EMPTY = 3
    PROJECTION = 4
    GLOBAL_LIMIT = 6
    LOCAL_LIMIT = 7
    AGGREGATE = 8
    HASH_JOIN = 9
    SORT = 10
    FILTER = 12
    COALESCE_PARTITIONS = 13
    REPARTITION = 14
    WINDOW = 15
    CROSS_JOIN = 16
    UNION = 19
    SORT_PRESERVING_MERGE = 21
    NESTED_LOOP_JOIN = 22
    PLACEHOLDER_ROW = 27
    UNNEST = 30
    COOPERATIVE = 32
    GENERATE_SERIES = 33
    MEMORY_SCAN = 35
    ARROW_SCAN = 38
    SCALAR_SUBQUERIES = 39


class UnaryExec:
    """Any operator with one input, except an aggregation."""

    INPUT = 1


class UnionExec:
    INPUTS = 1


class ScalarSubqueryExec:
    INPUT = 1
    SUBQUERIES = 2


class ProjectionExec:
    EXPR = 2
    EXPR_NAME = 3


class FilterExec:
    EXPR = 2
    PROJECTION = 9
    BATCH_SIZE = 10
    FETCH = 11


class GlobalLimitExec:
    SKIP = 2
    FETCH = 3


class LocalLimitExec:
    FETCH = 2


class CoalescePartitionsExec:
    FETCH = 2


class SortExec:
    EXPR = 2
    FETCH = 3
    PRESERVE_PARTITIONING = 4
    DYNAMIC_FILTER = 5


class SortPreservingMergeExec:
    EXPR = 2
    FETCH = 3


class UnnestExec:
    SCHEMA = 2
    LIST_TYPE_COLUMNS = 3
    STRUCT_TYPE_COLUMNS = 4


class ListUnnest:
    INDEX_IN_INPUT_SCHEMA = 1


class RepartitionExec:
    PARTITIONING = 5
    PRESERVE_ORDER = 6


class Partitioning:
    HASH = 2


class HashRepartition:
    HASH_EXPR = 1


class AggregateExec:
    GROUP_EXPR = 1
    AGGR_EXPR = 2
    MODE = 3
    INPUT = 4
    GROUP_EXPR_NAME = 5
    AGGR_EXPR_NAME = 6
    INPUT_SCHEMA = 7
    NULL_EXPR = 8
    GROUPS = 9
    FILTER_EXPR = 10
    LIMIT = 11
    HAS_GROUPING_SET = 12
    SCHEMA = 14


class AggregateMode:
    PARTIAL = 0
    FINAL = 1
    FINAL_PARTITIONED = 2
    SINGLE_PARTITIONED = 4


class WindowAggExec:
    WINDOW_EXPR = 2
    LINEAR = 7
    PARTIALLY_SORTED = 8
    SORTED = 9


# -- joins ---------------------------------------------------------------------------------------


class JoinType(IntEnum):
    """The type of a join. The left input is the build side, and the right one the probe side."""

    INNER = 0
    LEFT = 1
    RIGHT = 2
    FULL = 3
    LEFT_SEMI = 4
    LEFT_ANTI = 5
    RIGHT_SEMI = 6
    RIGHT_ANTI = 7
    LEFT_MARK = 8
    RIGHT_MARK = 9


class JoinExec:
    """Any join."""

    LEFT = 1
    RIGHT = 2


class HashJoinExec:
    ON = 3
    JOIN_TYPE = 4
    PARTITION_MODE = 6
    NULL_EQUALITY = 7
    FILTER = 8
    PROJECTION = 9
    NULL_AWARE = 10
    FETCH = 12


class NestedLoopJoinExec:
    JOIN_TYPE = 3
    FILTER = 4
    PROJECTION = 5


class PartitionMode:
    PARTITIONED = 1


class JoinOn:
    LEFT = 1
    RIGHT = 2


class JoinFilter:
    EXPRESSION = 1
    COLUMN_INDICES = 2
    SCHEMA = 3


class ColumnIndex:
    INDEX = 1
    SIDE = 2


# -- operators without inputs --------------------------------------------------------------------


class EmptyExec:
    """An empty relation, or a placeholder row."""

    SCHEMA = 1
    PARTITIONS = 2


class MemoryScanExec:
    PARTITIONS = 1
    SCHEMA = 2


class GenerateSeries:
    SCHEMA = 1
    TARGET_BATCH_SIZE = 2
    INT64_ARGS = 4


class GenerateSeriesArgsInt64:
    START = 1
    END = 2
    STEP = 3


class FileScanExec:
    """A scan of Parquet or Arrow files."""

    BASE_CONF = 1


class ParquetScanExec:
    PREDICATE = 3
    PARQUET_OPTIONS = 4


class TableParquetOptions:
    GLOBAL = 1


class ParquetOptions:
    ENABLE_PAGE_INDEX = 1
    PUSHDOWN_FILTERS = 5
    BLOOM_FILTER_ON_READ = 26


class FileScanExecConf:
    FILE_GROUPS = 1
    SCHEMA = 2
    LIMIT = 5
    STATISTICS = 6
    OBJECT_STORE_URL = 8
    OUTPUT_ORDERING = 9
    CONSTRAINTS = 11
    PROJECTION_EXPRS = 13


class FileGroup:
    FILES = 1


class PartitionedFile:
    PATH = 1
    SIZE = 2
    RANGE = 5


class FileRange:
    START = 1
    END = 2


class ScanLimit:
    LIMIT = 1


class ProjectionExprs:
    PROJECTIONS = 1


class ProjectionExpr:
    ALIAS = 1
    EXPR = 2


class Statistics:
    COLUMN_STATS = 3


# -- expressions ---------------------------------------------------------------------------------


class Node(IntEnum):
    """The kinds of ``PhysicalExprNode`` whose value follows from the columns of one row."""

    OTHER = 0
    COLUMN = 1
    LITERAL = 2
    BINARY = 3
    IS_NULL = 5
    IS_NOT_NULL = 6
    NOT = 7
    CASE = 8
    CAST = 9
    NEGATIVE = 11
    IN_LIST = 12
    TRY_CAST = 14
    FUNCTION = 16
    LIKE = 18


class Expr:
    """Further kinds of ``PhysicalExprNode``."""

    AGGREGATE_EXPR = 4
    SORT = 10
    SCALAR_SUBQUERY = 22


class ScalarSubqueryExpr:
    INDEX = 3


class Column:
    NAME = 1
    INDEX = 2


class ScalarValue:
    BOOL_VALUE = 1
    UTF8_VALUE = 2
    LARGE_UTF8_VALUE = 3
    INT8_VALUE = 4
    INT16_VALUE = 5
    INT32_VALUE = 6
    INT64_VALUE = 7
    UINT8_VALUE = 8
    UINT16_VALUE = 9
    UINT32_VALUE = 10
    UINT64_VALUE = 11
    FLOAT32_VALUE = 12
    FLOAT64_VALUE = 13
    DATE_32_VALUE = 14
    DECIMAL128_VALUE = 20
    UTF8_VIEW_VALUE = 23
    TIMESTAMP_VALUE = 26
    NULL_VALUE = 33


class ScalarTimestampValue:
    TIME_MICROSECOND_VALUE = 1
    TIME_NANOSECOND_VALUE = 2
    TIME_SECOND_VALUE = 3
    TIME_MILLISECOND_VALUE = 4
    TIMEZONE = 5


class Decimal128:
    VALUE = 1
    P = 2
    S = 3


class UnaryExpr:
    """Any expression with one operand."""

    EXPR = 1


class BinaryExpr:
    L = 1
    R = 2
    OP = 3
    OPERANDS = 4


class Case:
    EXPR = 1
    WHEN_THEN_EXPR = 2
    ELSE_EXPR = 3


class WhenThen:
    WHEN_EXPR = 1
    THEN_EXPR = 2


class Cast:
    """A ``CAST`` or a ``TRY_CAST``."""

    ARROW_TYPE = 2


class InList:
    EXPR = 1
    LIST = 2
    NEGATED = 3


class LikeExpr:
    NEGATED = 1
    CASE_INSENSITIVE = 2
    EXPR = 3
    PATTERN = 4


class ScalarUdf:
    NAME = 1
    ARGS = 2
    FUN_DEFINITION = 3
    RETURN_TYPE = 4
    NULLABLE = 5


class SortExpr:
    EXPR = 1
    ASC = 2
    NULLS_FIRST = 3


class MaybeFilter:
    EXPR = 1


class AggregateExpr:
    EXPR = 2
    DISTINCT = 3
    USER_DEFINED_AGGR_FUNCTION = 4
    ORDERING_REQ = 5
    FUN_DEFINITION = 7


class WindowExpr:
    USER_DEFINED_AGGR_FUNCTION = 3
    ARGS = 4
    PARTITION_BY = 5
    ORDER_BY = 6
    WINDOW_FRAME = 7
    NAME = 8
    FUN_DEFINITION = 9
    USER_DEFINED_WINDOW_FUNCTION = 10
    IGNORE_NULLS = 11


class WindowFrame:
    START_BOUND = 2


class WindowFrameBound:
    WINDOW_FRAME_BOUND_TYPE = 1
    BOUND_VALUE = 2


class WindowFrameBoundType:
    PRECEDING = 1


# -- types ---------------------------------------------------------------------------------------


class Schema:
    COLUMNS = 1


class Field:
    NAME = 1
    ARROW_TYPE = 2


class ArrowType:
    BOOL = 2
    UINT8 = 3
    INT8 = 4
    UINT16 = 5
    INT16 = 6
    UINT32 = 7
    INT32 = 8
    UINT64 = 9
    INT64 = 10
    FLOAT32 = 12
    FLOAT64 = 13
    UTF8 = 14
    BINARY = 15
    DATE32 = 17
    TIMESTAMP = 20
    DECIMAL128 = 24
    LARGE_BINARY = 31
    LARGE_UTF8 = 32
    BINARY_VIEW = 34
    UTF8_VIEW = 35


class Decimal128Type:
    PRECISION = 3
    SCALE = 4


class Timestamp:
    TIME_UNIT = 1
    TIMEZONE = 2
