"""A node that, if it is s2, shows rows without a lease, and goes on though it was declared failed.

``python -m tests.cluster.nodes.careless``, as the launcher has it: a fault to be found.
"""

import sys

from crescando.cluster.nodes.__main__ import main
from crescando.roles.membership import ConfigFollower
from crescando.roles.storage.leased_reads import ServingLease

CARELESS = "s2"

if __name__ == "__main__":
    if sys.argv[2] == CARELESS:
        ServingLease.is_valid = lambda self, now_s: True  # type: ignore[method-assign]
        ConfigFollower.on_expelled = lambda self, event: ""  # type: ignore[method-assign]
    sys.exit(main())
