"""Conversion between stored columns and Python, NumPy, Arrow, pandas and Polars.

Writes enter through `intake.convert_rows`; reads are returned as `answer.Answer`.
Reading order: sources, inference, intake, arrow, answer, arrow_results.
"""
