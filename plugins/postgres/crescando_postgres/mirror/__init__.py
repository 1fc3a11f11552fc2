"""Keep read-only tables equal to those of another database, given its stream of committed changes.

`sink` is the entry point. It buffers `changes`, turns them into `writes`, and commits these together with
its `state`. What is new, or too large for one commit, goes to hidden `copies` first. Views and keys are
`entries`, which are committed apart from the rows, as are renamed `labels`.
"""

from crescando_postgres.mirror.changes import UNCHANGED, DivergedError, RawRow
from crescando_postgres.mirror.comparison import PinnedMirror
from crescando_postgres.mirror.copies import HiddenCopy
from crescando_postgres.mirror.entries import ArrivingView, Described
from crescando_postgres.mirror.sink import Mirror
from crescando_postgres.mirror.state import (
    State,
    SupersededError,
    end_mirror,
    is_copying,
    mirror_times,
    mirrors,
)

__all__ = [
    "UNCHANGED",
    "ArrivingView",
    "Described",
    "DivergedError",
    "HiddenCopy",
    "Mirror",
    "PinnedMirror",
    "RawRow",
    "State",
    "SupersededError",
    "end_mirror",
    "is_copying",
    "mirror_times",
    "mirrors",
]
