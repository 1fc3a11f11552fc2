"""What today's messages, stored types and operators have in addition to `frozen_schema.txt`.

The failures of `test_schema.py` report the names to use. Both lists are emptied after a release.
"""

from tests.releases.compatibility import Addition

_FOLLOWED = "A follower stores it in the catalog as a named field, which an older server ignores."
_SPECULATIVE = "Only a client of level 12 sends speculative commits, and older processes ignore the field."
_ANSWERS = "Only a client of level 12 sets it, and asks for parts. An older one ignores the field."
_BLOCKS = "An older node lists no blocks, and a backup then reads whole parts from all replicas of the table."
_NEW_OPERATOR = "Only a client of level 12 sends it, and no definition in the catalog has it."

ADDITIONS = [
    Addition("catalog.Caveats.collations", 12, _FOLLOWED),
    Addition("catalog.Caveats.functions", 12, _FOLLOWED),
    Addition("catalog.Caveats.without_children", 12, _FOLLOWED),
    Addition("catalog.SourceFunction.callers", 12, _FOLLOWED),
    Addition("catalog.SourceFunction.oid", 12, _FOLLOWED),
    Addition("catalog.SourceObjects.unset_settings", 12, _FOLLOWED),
    Addition("client.LockQuestion.accepts_parts", 12, _ANSWERS),
    Addition(
        "client:tuple[int,RowKeys]", 12, "An older client answers a question on this topic with nothing."
    ),
    Addition(
        "client.LockQuestion.waited_s", 12, "An older client ignores it, and treats the request as new."
    ),
    Addition("format.File.origin", 12, "An older restore ignores it."),
    Addition("format.File.sha256", 12, "An older restore ignores it."),
    Addition("locking.Answer.error", 12, _ANSWERS),
    Addition("locking.Answer.is_partial", 12, _ANSWERS),
    Addition("engine:Matches", 12, "It is the reply of a kernel, and never leaves its process."),
    Addition("engine.Rejection.row", 12, _SPECULATIVE),
    Addition("operator:jsonb_includes", 12, _NEW_OPERATOR),
    Addition("operator:zone_named", 12, _NEW_OPERATOR),
    Addition("operator:zone_or_offset_named", 12, _NEW_OPERATOR),
    Addition("protocol.CommitCertificate.is_speculative", 12, _SPECULATIVE),
    Addition("protocol.KeepPin", 12, "Only a client of level 12 sends it."),
    Addition("protocol.FetchPinned.block", 12, _BLOCKS),
    Addition("protocol.PinHolding.blocks", 12, _BLOCKS),
    Addition("protocol.PinHolding.store", 12, "An older client ignores it, and starts no series of backups."),
    Addition("protocol.ReleasePin.backup_time", 12, "An older node ignores it, and has no such metric."),
    Addition("routing.Pin.salt", 12, _BLOCKS),
    Addition("routing.Votes.run", 12, _SPECULATIVE),
    Addition("protocol.Revoke", 12, "The command reports the host of an older node instead of sending it."),
    Addition("query:dict[str,Any]", 12, "It reads the options of a partitioner in SQL, and is never sent."),
]

RENAMED = {}
"""The new name of each type, decoder or field of an array whose encoding is unchanged, by its frozen name."""
