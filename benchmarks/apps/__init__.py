"""The kinds of SQL that applications write, on a follower and its indexed source."""
