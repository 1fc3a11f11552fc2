"""The result of a simulated run; unrelated to a router's verdict on a message."""

from dataclasses import dataclass, field

from crescando.testing.checks.checkers import Violations
from crescando.testing.harness.faults import Fault


@dataclass(slots=True)
class Verdict:
    """The result of one seed.

    Attributes
    ----------
    violations : list of str
        Empty if the run is correct.
    faults : list of Fault
        The fault schedule.
    counted : dict of str to int
        Counters of the faults that took effect and of other events.
    """

    seed: int
    violations: Violations
    faults: list[Fault]
    counted: dict[str, int] = field(default_factory=dict)
    trace_digest: str = ""
    virtual_s: float = 0.0

    @property
    def is_correct(self) -> bool:
        """Whether no checker found a violation."""
        return not self.violations
