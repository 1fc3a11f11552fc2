"""Submission of operations, their handles and the merging of results.

Entry point: `dispatcher.Dispatcher`.
Reading order: backend, dispatcher, handles, merge, outcome.
"""
