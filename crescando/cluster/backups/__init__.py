"""Online backup and restore, which use a store through its client API.

Reading order: backup, parquet, routing_state.
"""
