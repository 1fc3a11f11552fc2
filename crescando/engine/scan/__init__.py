"""The shared-scan engine: all pending operations share one pass over the rows.

Entry point: `engine.ScanEngine`.
Reading order: engine, cycle, task, then match, read, write, fast_paths and bulk.
"""

from crescando._moved import old_names
from crescando.engine.scan.engine import ScanEngine

__all__ = ["ScanEngine"]

__getattr__ = old_names(__name__)
