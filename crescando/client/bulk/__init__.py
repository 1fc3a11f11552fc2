"""Atomic bulk loads and pinned snapshots.

Entry point: `load.Load` and `pin.Pinned`.
Reading order: tickets, load, chunks, pin.
"""
