"""How much a test does: a sample under ``make test``, everything under ``make test-full``."""

import os

import pytest

FULL = os.environ.get("CRESCANDO_TEST_FULL") == "1"

full_only = pytest.mark.full
"""Marks a test or parameter that only ``make test-full`` runs."""


def scaled(quick, full):
    """Return the count, size or list of cases for this run."""
    return full if FULL else quick
