"""Requests, results and messages between roles, with their codec and authorization.

Entry point: `codec`.
Reading order: requests, messages, declarations, codec, authorization.
"""
