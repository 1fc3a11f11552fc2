"""Change feeds: subscriptions to the rows that match a predicate.

Entry point: `feed.Feed`.
Reading order: feed, subscription, tap, matching.
"""
