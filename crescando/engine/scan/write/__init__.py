"""Apply a cycle's writes, and the reads between them, in log order.

Before the scan, `inserts` prepares the inserted rows. The scan records the dirty rows (`write_set`) and their
`matches`. `replay` then orders the operations on each row image, and `writer` applies them, or `coalescing`
many at once. `splitting` takes large writes out of their batch, and `blocks` applies them without images.
`capture` records the changes for feeds.
"""
