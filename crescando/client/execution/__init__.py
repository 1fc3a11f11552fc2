"""Submission of operations, their handles and the merging of results.

Entry point: `dispatcher.Desk`.
Reading order: backend, dispatcher, handles, merge, outcome.
"""
