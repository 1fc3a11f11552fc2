"""Executes DDL, and the utility statements that accompany it in scripts.

Names are resolved in a fresh catalog at each execution.
"""
