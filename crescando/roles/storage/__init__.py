"""The storage state machine: turns deliveries into scan cycles and reports results.

Entry point: `core.Storage`.
Reading order: core, deliveries, scheduler, cycles, reporting, bulk.
"""
