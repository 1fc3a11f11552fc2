"""What today's messages, stored types and operators have in addition to `frozen_schema.txt`.

The failures of `test_schema.py` report the names to use. Both lists are emptied after a release.
"""

from tests.releases.compatibility import Addition

ADDITIONS = [
    Addition("client.LoadTicket.varying", 11, "Only new clients write it, and they need level 11."),
    Addition("client:ListingAnswer", 11, "It answers a question from the lock manager."),
    Addition("client:LockAnswer", 11, "It answers a question from the lock manager."),
    Addition("client:LockQuestion", 11, "The lock manager passes it only to the clients that use it."),
    Addition("client.PartReceipt.stable_digest", 11, "Only new clients write it, and they need level 11."),
    Addition("engine.Copied", 11, "Only the joins of new clients have it, and they need level 11."),
    Addition("nodes.StorageHolding.level", 11, "An older node ignores it, and its default is that node's."),
    Addition("protocol.BranchReply.n_rows", 11, "An older client ignores it."),
    Addition("protocol.NarrowPin", 11, "Only the streams of new clients send it, and they need level 11."),
    Addition("protocol.NodeStatus.clients", 11, "It is only reported."),
    Addition("protocol.NodeStatus.cluster_level", 11, "An older node runs only at the default level."),
    Addition("protocol.NodeStatus.level", 11, "An older node ignores it, and its default is that node's."),
    Addition("protocol.Revoke", 11, "An older node drops the connection, and the command reports its host."),
    Addition("protocol.Startup.stored_level", 11, "An older node can only have stored the default level."),
    Addition("protocol.Vitals.differences", 11, "It is only reported."),
    Addition(
        "protocol:tuple[PinId,float,list[tuple[ProcessId,PinHolding]]]",
        11,
        "It answers a question for an exported snapshot, which only new servers ask.",
    ),
    Addition("routing.ConfigRequest.after", 11, "Only new clients set it, and they need level 11."),
    Addition("routing.ConfigRequest.known", 11, "Only new clients set it, and they need level 11."),
    Addition("routing.ConfigState.base", 11, "It is set only in the reply to a request that names one."),
    Addition("routing.ConfigState.after", 11, "It is set only in the reply to a request that has it."),
    Addition("routing.Finalize", 11, "It is sent once all nodes are new, and refused under another roster."),
    Addition("locking.LockReplies", 11, "It is sent only to a client that has sent a LockReport."),
    Addition("locking.LockReport", 11, "Only new clients take locks through it, and they need level 11."),
    Addition("locking.LockRequests", 11, "Only new clients take locks through it, and they need level 11."),
    Addition("routing:list[_Piece]", 11, "It is sent only as a ConfigState that has a base."),
    Addition("routing.RouterHello.version", 11, "It is only reported."),
    Addition("routing._EncodedConfig.cluster_level", 11, "The encoding at level 10 omits it."),
    Addition("routing._State.cluster_level", 11, "The encoding at level 10 omits it."),
]

RENAMED = {}
"""The new name of each type, decoder or field of an array whose encoding is unchanged, by its frozen name."""
