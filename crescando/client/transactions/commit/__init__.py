"""The commit of a transaction.

Reading order: completion, ending, certification; for shared commits, effects and rounds; beside large writes,
fences and passage; with DDL, publication.
"""
