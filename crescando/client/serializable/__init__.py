"""The client side of serializable transactions: recorded reads, buffered writes and retries.

Entry point: `desk.TransactionDesk`.
Reading order: desk, overlay, layout, results, reads, commit, retry.
"""
