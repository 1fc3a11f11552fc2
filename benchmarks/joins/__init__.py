"""Joins of several tables against DuckDB, on queries derived from the Star Schema Benchmark and TPC-H.

These are not audited results of either benchmark, and are not comparable to published ones.
"""
