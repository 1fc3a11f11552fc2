"""The input of an engine: statements, operations and load steps, and the key ranges they touch.

Entry point: `shape.Shape`.
Reading order: shape, functions, operations, partition, ranges, owned_ranges, load_steps.
"""

from crescando.compute.statement.shape import Column, Kind, Operation, Shape

__all__ = ["Column", "Kind", "Operation", "Shape"]
