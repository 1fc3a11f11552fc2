"""The shared-scan engine: all operations of a batch share one pass over each table, called a *cycle*.

`engine.ScanEngine` validates a batch and groups its operations by shape. A `cycle.Cycle` then:

1. Indexes the operations' predicates (`match`).
2. Scans the table block by block (`task`). Rows that a write matches are *dirty* and are set aside; reads
   collect their matches among the other rows (`read`).
3. Replays the operations in log order on copies of the dirty rows, and stores the final versions (`write`).
4. Builds the results for each sender (`results`).

Joins and most scans outside a crowd run as `programs` instead; `executors` makes that choice, and `shapes`
caches the plans of all executors.
`fast_paths` executes very small batches without a cycle, `generations` defers long reads to a snapshot, and
`bulk` implements bulk loads, range snapshots and pins.
"""

from crescando.engine.scan.engine import ScanEngine

__all__ = ["ScanEngine"]
