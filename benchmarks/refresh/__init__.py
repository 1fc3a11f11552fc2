"""Viewers refresh a dashboard on a follower while its source is written."""
