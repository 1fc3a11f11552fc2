"""Runs composed queries concurrently on large tables, while these change."""
