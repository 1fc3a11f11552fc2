"""Generates statements that compose all operators, and compares their results. See tests/README.md."""
