"""Change feeds: subscriptions to the rows that match a predicate.

The application reads a `Feed`, whose `Subscription` buffers unread changes. One `Tap` per session and
table fetches the changes, and `matching` selects those of each subscription.

Storage signals the next change, and the client also polls in case the signal is lost. A row that changes its
partition has events in two key ranges, which the client merges by key. If a reader has missed a purged event,
the client cannot know which version it holds, so it reports any changed row that does not match as removed. A
reader with ``keep="all"`` resynchronizes instead.
"""
