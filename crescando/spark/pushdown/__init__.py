"""Let the store run the filters, projections, limits and aggregates of ordinary Spark code.

Spark caches one plan for all scans of a Python data source, so such a source can push nothing safely. An
optimizer rule therefore replaces it with a table that has Spark's Java interfaces for pushdown. That table
decides nothing: it passes Spark's offers to the driver's Python process.

Reading order: scan_rule, ScanRule.java, Frames.java, Scans.java, StoreTable.java, planner, translation and
Limits.java. Views.java, Caches.java and Refresh.java decide which snapshot a name means, and Writes.java
completes the options of writes. Overwrites.java and ChangeStreams.java prepare plans for `spark.predicates`.
"""
