"""Conversion between stored columns and Python, NumPy, Arrow, pandas and Polars.

Entry point: `intake.take_in` and `answer.Answer`.
Reading order: sources, inference, intake, columns, arrow, answer.
"""
