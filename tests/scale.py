"""How much a test does: a sample by default, everything under ``make test-full``."""

import os
from fnmatch import fnmatchcase
from random import Random

import pytest

FULL = os.environ.get("CRESCANDO_TEST_FULL") == "1"

full_only = pytest.mark.full
"""Marks a test or parameter that only ``make test-full`` runs."""


def scaled(quick, full):
    """Return the count, size or list of cases for this run."""
    return full if FULL else quick


def quick_cases(*patterns, every=1):
    """Limit the sample to the cases whose ids match a glob pattern, or to every n-th case."""

    def select(cases):
        matches = [[case for case in cases if fnmatchcase(case.callspec.id, x)] for x in patterns or ["*"]]
        assert all(matches), f"one of {patterns} matches no case of {cases[0].originalname}"
        return [case for matching in matches for case in matching[::every]]

    def decorate(test):
        test.select_quick_cases = select
        return test

    return decorate


def quick_cover(test):
    """Limit the sample to cases that cover each value of each parameter, instead of all combinations."""
    test.select_quick_cases = _covering
    return test


def _covering(cases):
    shuffled, covered, chosen = Random(0).sample(cases, len(cases)), set(), []
    for n_new in range(len(cases[0].callspec.params), 0, -1):
        for case in shuffled:
            # Values are compared by identity, since they need not be hashable.
            values = {(name, id(value)) for name, value in case.callspec.params.items()}
            if len(values - covered) >= n_new:
                covered |= values
                chosen.append(case)
    return chosen
