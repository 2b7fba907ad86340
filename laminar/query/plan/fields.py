"""The numbers in DataFusion's ``datafusion.proto`` and ``datafusion_common.proto`` that are used.

A class is a message or an enum, and an attribute one of its fields or values, each with the name
that it has there. ``tests/verify/test_plan_fields.py`` compares them with those files, and lists
the few other names.
"""

# ruff: noqa: D101

from enum import IntEnum

# -- operators -----------------------------------------------------------------------------------


class Kind(IntEnum):
    """The allow-list of ``PhysicalPlanNode``: their partitions may run in different processes."""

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
    INPUT, SUBQUERIES = 1, 2


class ProjectionExec:
    EXPR, EXPR_NAME = 2, 3


class FilterExec:
    EXPR, PROJECTION, BATCH_SIZE, FETCH = 2, 9, 10, 11


class GlobalLimitExec:
    SKIP, FETCH = 2, 3


class LocalLimitExec:
    FETCH = 2


class CoalescePartitionsExec:
    FETCH = 2


class SortExec:
    EXPR, FETCH, PRESERVE_PARTITIONING, DYNAMIC_FILTER = 2, 3, 4, 5


class SortPreservingMergeExec:
    EXPR, FETCH = 2, 3


class RepartitionExec:
    PARTITIONING, PRESERVE_ORDER = 5, 6


class Partitioning:
    HASH = 2


class HashRepartition:
    HASH_EXPR = 1


class AggregateExec:
    GROUP_EXPR, AGGR_EXPR, MODE, INPUT, GROUP_EXPR_NAME = 1, 2, 3, 4, 5
    NULL_EXPR, LIMIT, HAS_GROUPING_SET = 8, 11, 12


class AggregateMode:
    PARTIAL, FINAL, FINAL_PARTITIONED, SINGLE_PARTITIONED = 0, 1, 2, 4


class WindowAggExec:
    WINDOW_EXPR, LINEAR, PARTIALLY_SORTED, SORTED = 2, 7, 8, 9


# -- joins ---------------------------------------------------------------------------------------


class JoinType(IntEnum):
    """The left input is the build side."""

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

    LEFT, RIGHT = 1, 2


class HashJoinExec:
    ON, JOIN_TYPE, PARTITION_MODE, NULL_EQUALITY = 3, 4, 6, 7
    FILTER, PROJECTION, NULL_AWARE, FETCH = 8, 9, 10, 12


class NestedLoopJoinExec:
    JOIN_TYPE = 3


class PartitionMode:
    PARTITIONED = 1


class JoinOn:
    LEFT, RIGHT = 1, 2


class JoinFilter:
    COLUMN_INDICES = 2


class ColumnIndex:
    SIDE = 2


# -- operators without inputs --------------------------------------------------------------------


class EmptyExec:
    """Also a placeholder row."""

    SCHEMA, PARTITIONS = 1, 2


class MemoryScanExec:
    PARTITIONS, SCHEMA = 1, 2


class GenerateSeries:
    SCHEMA, INT64_ARGS = 1, 4


class FileScanExec:
    """A scan of Parquet or Arrow files."""

    BASE_CONF = 1


class FileScanExecConf:
    FILE_GROUPS, SCHEMA, LIMIT, STATISTICS, OBJECT_STORE_URL = 1, 2, 5, 6, 8
    OUTPUT_ORDERING, CONSTRAINTS, PROJECTION_EXPRS = 9, 11, 13


class FileGroup:
    FILES = 1


class PartitionedFile:
    PATH, SIZE, RANGE, STATISTICS = 1, 2, 5, 6


class FileRange:
    START, END = 1, 2


class ScanLimit:
    LIMIT = 1


class ProjectionExprs:
    PROJECTIONS = 1


class ProjectionExpr:
    ALIAS, EXPR = 1, 2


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

    AGGREGATE_EXPR, SORT = 4, 10


class Column:
    NAME, INDEX = 1, 2


class ScalarValue:
    BOOL_VALUE = 1


class UnaryExpr:
    """Any expression with one operand."""

    EXPR = 1


class BinaryExpr:
    L, R, OP, OPERANDS = 1, 2, 3, 4


class Case:
    EXPR, WHEN_THEN_EXPR, ELSE_EXPR = 1, 2, 3


class WhenThen:
    WHEN_EXPR, THEN_EXPR = 1, 2


class Cast:
    """Also ``TRY_CAST``."""

    ARROW_TYPE = 2


class InList:
    EXPR, LIST, NEGATED = 1, 2, 3


class LikeExpr:
    EXPR, PATTERN = 3, 4


class ScalarUdf:
    NAME, ARGS, FUN_DEFINITION = 1, 2, 3


class SortExpr:
    EXPR, ASC, NULLS_FIRST = 1, 2, 3


class AggregateExpr:
    DISTINCT, ORDERING_REQ = 3, 5


class WindowExpr:
    USER_DEFINED_AGGR_FUNCTION, PARTITION_BY, ORDER_BY, NAME = 3, 5, 6, 8


# -- types ---------------------------------------------------------------------------------------


class Schema:
    COLUMNS = 1


class Field:
    NAME, ARROW_TYPE = 1, 2


class ArrowType:
    UINT8, INT8, UINT16, INT16, UINT32, INT32, UINT64, INT64 = 3, 4, 5, 6, 7, 8, 9, 10
    FLOAT32, FLOAT64, DATE32, TIMESTAMP, DECIMAL128 = 12, 13, 17, 20, 24


class Timestamp:
    TIMEZONE = 2
