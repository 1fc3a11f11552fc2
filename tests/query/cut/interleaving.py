"""Lets writes fall between the reads of a cut."""

from unittest.mock import patch

from crescando.query.cut import batches, reading


def before_each_read(action):
    """Return a patch that calls `action` whenever a read is about to be sent through the log."""
    request = batches._request

    def after_the_action(*arguments):
        action()
        return request(*arguments)

    return patch.object(batches, "_request", after_the_action)


def before_each_round(action):
    """Return a patch that calls `action` before each batch of fragments."""

    def after_the_action(*arguments):
        action()
        return batches.read_batch(*arguments)

    return patch.object(reading, "read_batch", after_the_action)


def reading_in_turn():
    """Return a patch with a planted bug: the reads of a batch are sent one after another."""

    def in_turn(run, dispatcher, reads):
        return [batches.read_batch(run, dispatcher, [each])[0] for each in reversed(reads)][::-1]

    return patch.object(reading, "read_batch", in_turn)
