"""The client side of atomic bulk loads (`load.Load`) and pinned snapshots (`pin.Pinned`).

Reading order: tickets, load_plan, staged_part, chunks, defaults, load, staged_rows, validation, pin,
snapshot, queries.
"""
