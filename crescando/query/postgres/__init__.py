"""Runs SQL statements in a session, without the server.

`executor` translates and runs them, `parameters` types their values, and `results` names their columns.
"""
