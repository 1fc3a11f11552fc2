"""The storage state machine: turns deliveries into scan cycles and reports results.

Entry point: `core.Storage`.
Reading order: core, deliveries, scheduler, cycles, reporting, bulk.
"""

from crescando._moved import old_names

__getattr__ = old_names(__name__)
