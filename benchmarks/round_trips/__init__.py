"""The time of single operations on a network with delay, against PostgreSQL with a synchronous standby."""
