"""The experiments of RB13 §7, and its use case against PostgreSQL.

See docs/developers/benchmarks/paper.md.
"""
