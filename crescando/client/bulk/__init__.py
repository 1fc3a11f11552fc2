"""The client side of atomic bulk loads (`load.Load`) and pinned snapshots (`pin.Pinned`).

Reading order: tickets, load, chunks, defaults, validation, rows, pin, snapshot, queries.
"""
