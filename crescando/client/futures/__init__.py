"""Blocking and asyncio waits.

Entry point: `waiting.wait`.
Reading order: promise, pending, waiting, eventloop, workers.
"""
