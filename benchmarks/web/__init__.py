"""A web application with four workers on one shared directory, against SQLite."""
