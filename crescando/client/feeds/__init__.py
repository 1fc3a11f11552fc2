"""Change feeds: subscriptions to the rows that match a predicate. See ``docs/developers/internals/feeds.md``.

The application reads a `Feed`, whose `Subscription` buffers unread changes. One `Tap` per session and
table fetches the changes, and `matching` selects those of each subscription.
"""
