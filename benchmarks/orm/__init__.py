"""An event-analytics service on SQLAlchemy, run unchanged on each database."""
