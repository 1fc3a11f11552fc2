"""The path under which the manual shows `crescando.cluster.backups.backup.Backup`."""

import sys

from crescando.cluster.backups import backup

__path__: list[str] = []

sys.modules[f"{__name__}.backup"] = backup
