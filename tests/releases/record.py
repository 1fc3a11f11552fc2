"""Record logs with the imported release: ``python -m tests.releases.record FOLDER SEED N_SIGNATURES``."""

import sys
from pathlib import Path

from tests.releases.record_cluster import record_sessions
from tests.releases.record_operators import record_operators

if __name__ == "__main__":
    folder, seed, n_signatures = Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
    record_sessions(seed, is_ring=True).save(folder / "ring.log")
    record_sessions(seed, is_ring=False).save(folder / "plugin.log")
    record_operators(seed, n_signatures=n_signatures).save(folder / "operators.log")
