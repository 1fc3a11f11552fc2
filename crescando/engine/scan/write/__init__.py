"""Application of writes in log order.

Entry point: `writer`.
Reading order: matches, write_set, replay, writer, inserts, coalescing.
"""
