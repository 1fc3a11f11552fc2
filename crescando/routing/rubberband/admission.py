"""Which configuration messages may take effect: who may send what, and when.

=====================  ====================================================
message                may be sent by
=====================  ====================================================
read, write            clients
join                   a process that is no member, for itself, as number 1
leave                  any member for itself, if it holds no ring position and has no part in a change
suspect, trust         supers, about another member
create, drop, alter    clients and supers
reconfigure            clients with the right to administer (a router that
                       finds it lacking puts a `Denied` in its place) and
                       supers, planned for the present layout; a storage
                       process, to give up its own position
ready                  the receiver of a copy under way
drop                   such clients, supers, and who sends or receives in a change
steps of loads         clients; that a lease is over supers, that a load is here storage processes
sync, headroom, votes  storage processes
pin, follow            clients, of tables that exist
=====================  ====================================================

Anything else is refused. Messages of processes that are no members are void:
they have no destinations and no effect. (Data messages are checked where they
are routed, since a run of them is checked at once.)
"""

from __future__ import annotations

from crescando.errors import RemoteProtocolError
from crescando.routing.admission import LEASE_S_MAX as LEASE_S_MAX
from crescando.routing.admission import check_control, check_join
from crescando.routing.base import Refusal
from crescando.routing.batch import Message
from crescando.routing.catalog import Catalog
from crescando.routing.control import (
    Command,
    DropChange,
    Join,
    Leave,
    MessageId,
    Ready,
)
from crescando.routing.loads import Loads
from crescando.routing.membership import Membership
from crescando.routing.rubberband.changes import Changes, begun, place_of
from crescando.routing.rubberband.keyspace import Contract, Replace
from crescando.routing.rubberband.messages import ConfigMessage, Reconfigure, decode_message
from crescando.routing.rubberband.ring import Ring


def admitted(
    message: Message,
    membership: Membership,
    ring: Ring,
    catalog: Catalog,
    changes: Changes,
    layout: MessageId | None,
    loads: Loads,
) -> ConfigMessage | None:
    """Decode a configuration message that may take effect; None if it is void.

    Raises
    ------
    Refusal
        If the message must not take effect.
    """
    sender = message.sender
    is_member = sender in membership
    try:
        body = decode_message(message.payload)
    except RemoteProtocolError as error:
        if not is_member:
            return None
        raise Refusal(str(error)) from error
    if isinstance(body, Join):
        check_join(message, body.process, membership, ring.processes)
        return body
    if not is_member:
        return None
    match body:
        case Leave(process):
            if process != sender:
                raise Refusal(f"{sender} cannot leave on behalf of {process}")
            if process in ring.processes:
                raise Refusal(f"{process} cannot leave while it holds a ring position")
            if any(process in change.parties() for change in changes):
                raise Refusal(f"{process} cannot leave while it takes part in a keyspace change")
        case Reconfigure(asked, _, predecessor):
            is_handover = isinstance(asked, Replace | Contract) and asked.process == sender
            if sender.role == "storage" and not is_handover:
                raise Refusal(f"{sender} may not change the keyspace: only clients and supers may")
            if predecessor != layout:
                raise Refusal("the change was planned for an outdated layout; plan again")
            begun(body, MessageId(sender, message.number), ring, changes, membership)
        case Ready(wanted, copy):
            copies = changes[place_of(changes, wanted)].copies
            if not 0 <= copy < len(copies) or copies[copy].receiver != sender:
                raise Refusal(f"{sender} is not the receiver of range transfer {copy}")
        case DropChange(wanted, _):
            change = changes[place_of(changes, wanted)]
            if sender.role == "storage" and sender not in change.parties():
                raise Refusal(f"{sender} does not take part in that change")
        case Command():
            raise Refusal("routing plug-in 'rubberband' does not support commands")
        case _:
            check_control(sender, body, membership, catalog, loads)
    return body
