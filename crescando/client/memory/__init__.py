"""The memory of this process: its limit, and the pool from which queries reserve bytes."""
