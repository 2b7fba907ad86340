from tests.sample_data import multiset, orders, write

__all__ = ["multiset", "orders", "write"]
