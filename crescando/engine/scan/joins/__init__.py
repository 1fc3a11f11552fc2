"""What an engine keeps for its joins: their plans, the copies that clients send, and translations of strings.

`scan.programs` executes the joins. Reading order: `engine.join_plan`, reads, translations, indexed.
"""
