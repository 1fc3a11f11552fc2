"""The path under which the manual shows `crescando.tools.backups.backup.Backup`."""

import sys

from crescando.tools.backups import backup

__path__: list[str] = []

sys.modules[f"{__name__}.backup"] = backup
