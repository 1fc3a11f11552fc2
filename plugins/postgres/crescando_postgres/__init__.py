"""A server that lets PostgreSQL clients use a crescando store."""

from crescando_postgres.endpoint import Endpoint
from crescando_postgres.limits import Limits
from crescando_postgres.server import Server, ServerThread

__all__ = ["Endpoint", "Limits", "Server", "ServerThread"]
