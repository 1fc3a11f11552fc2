"""Simulation of locking alone: the real manager and the real locks of each client, around a model of the log.

Entry point: `run.run_lock_protocol_seed`.
Reading order: model, cluster, rows, process, client, transaction, workload, run.
"""
