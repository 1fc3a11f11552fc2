"""What an engine keeps for its joins: their plans, the copies that clients send, and indexes on unique keys.

`scan.programs` executes the joins. Reading order: `engine.join_plan`, reads, entries, translations, kept.
"""
