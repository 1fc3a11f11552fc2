"""Roles and privileges: the statements that change them, and their enforcement."""
