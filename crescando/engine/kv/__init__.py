"""The reference engine: one Python dict per table, evaluated one row at a time.

It is kept simple so that faster engines can be checked against it. It also serves tests and benchmarks of
other layers, and as an example for engine authors. It shares types, ring positions, aggregate states, digests
and validation with the scan engine, but has its own expression evaluator.

Entry point: `KvEngine`.
Reading order: engine, table, rows, and then `compute.scalar`.
"""

from crescando.engine.kv.engine import KvEngine
from crescando.engine.kv.rows import RowStore

__all__ = ["KvEngine", "RowStore"]
