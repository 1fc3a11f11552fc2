"""Different queries at once on a follower of a PostgreSQL database that is being written."""
