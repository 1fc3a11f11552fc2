"""Every process of a host loads this. Files in the host's folder make its disk slow, or fail."""

import errno
import os
import time
from pathlib import Path

FOLDER, fsync = Path.cwd(), os.fsync


def faulty_fsync(descriptor):
    if (FOLDER / "disk-fails").exists():
        raise OSError(errno.EIO, os.strerror(errno.EIO))
    if (FOLDER / "disk-is-slow").exists():
        time.sleep(0.2)
    fsync(descriptor)


os.fsync = faulty_fsync
