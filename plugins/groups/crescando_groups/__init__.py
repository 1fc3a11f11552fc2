"""Group messaging with ordering guarantees."""
