"""Range migration, load staging and pins on a storage process.

Entry point: `migration`, `staging` and `pins`.
Reading order: migration, migration_sender, migration_receiver, migration_worker, staging, pins, pin_reads,
pin_worker, paged_read.
"""
