"""Simulation of the lock protocol alone: the real manager and delegates, around a model of the log.

Entry point: `run.run_lock_protocol_seed`.
Reading order: model, cluster, client, workload, run.
"""
