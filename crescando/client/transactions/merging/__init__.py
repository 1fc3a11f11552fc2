"""Large writes that storage cannot evaluate on each row by itself: the client stages them for a merge.

Reading order: `effects`, `merge`, `changes`, `staging`, `cascades`, and `requests`.
"""
