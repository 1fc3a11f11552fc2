"""Online backup and restore, which use a store through its client API.

Reading order: backup, units, parquet, series, folders, restore, copies, routing_state, requests.
"""
