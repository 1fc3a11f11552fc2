"""What a client does after authentication.

Read `protocol` first. It passes each statement to `planner` and then to `executor`, which runs it
under the rules of `transactions` and `settings`.
"""

from crescando_postgres.session import system_views  # noqa: F401
from crescando_postgres.session.planner import Shared
from crescando_postgres.session.protocol import Session

__all__ = ["Session", "Shared"]
