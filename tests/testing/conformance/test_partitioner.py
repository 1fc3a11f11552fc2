"""`check_partitioner` accepts correct partitioners and finds planted bugs."""

import numpy as np
import pytest

import crescando
from crescando.testing.conformance import ConformanceError
from crescando.testing.conformance.partitioner import check_partitioner
from tests.client.partitioners import Stripes
from tests.scale import quick_cases

KEYS = list(range(-25, 125))


class ExclusiveEnd(Stripes):
    def ranges(self, low, high):
        return super().ranges(low, None if high is None else high - 1)


class OmitsMiddle(Stripes):
    def ranges(self, low, high):
        found = super().ranges(low, high)
        return [found[0], found[-1]]


class NoOpenEnds(Stripes):
    def ranges(self, low, high):
        return super().ranges(int(low), int(high))


class Negative:
    def positions(self, column):
        return column


class RoundRobin:
    def positions(self, column):
        return np.arange(len(column))


class RelativeToMaximum:
    def positions(self, column):
        return column.max() - column


class PythonHash:
    def positions(self, column):
        return [hash(str(key)) % 2**64 for key in column]


def test_correct_partitioners_pass():
    check_partitioner(crescando.plugin(Stripes, width=7), [-(2**63), *KEYS, 2**63 - 1])
    check_partitioner("hash", KEYS, second_process=False)
    check_partitioner(crescando.plugin("range", low="b", high="x"), list("azbqx"), second_process=False)


@quick_cases("*-pruning", "*-valid*", "*-determin*")
@pytest.mark.parametrize(
    ("planted", "rule"),
    [
        (ExclusiveEnd, "pruning"),
        (OmitsMiddle, "pruning"),
        (NoOpenEnds, "valid results"),
        (Negative, "valid results"),
        (RoundRobin, "deterministic"),
        (RelativeToMaximum, "deterministic"),
        (PythonHash, "second process: key .* has another position"),
        (lambda: Stripes(3), "second process: .* imported"),
    ],
)
def test_planted_bug_is_found(planted, rule):
    with pytest.raises(ConformanceError, match=f"^{rule}.*{planted.__name__}"):
        check_partitioner(planted, KEYS)
