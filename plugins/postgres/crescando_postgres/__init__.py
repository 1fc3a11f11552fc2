"""A server that lets PostgreSQL clients use a crescando store."""
