"""Large changes of one table, and how long they make another client wait."""
