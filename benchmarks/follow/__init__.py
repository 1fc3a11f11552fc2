"""A follower against the PostgreSQL database that it follows."""
