"""Generates statements that compose all operators, and compares their results. See docs/sql-tests.md."""
