"""Only following needs psycopg, which the extra ``follow`` installs."""

import subprocess
import sys

PROGRAM = """
import sys

sys.modules["psycopg"] = None
import crescando_postgres.__main__
import crescando_postgres.session.executor
from crescando_postgres import follow

try:
    follow.Follower
except follow.FollowError as error:
    print(error)
"""


def test_server_is_imported_without_psycopg():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=120)

    assert "following needs psycopg" in done.stdout, done.stderr
