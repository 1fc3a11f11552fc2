"""Decide whether a configuration message may take effect under Rubberband.

=====================  ===========================================================================
message                permitted senders
=====================  ===========================================================================
join                   A non-member, for itself, as its first message.
leave                  A member, for itself, if it has no ring position and no part in a change.
suspect, trust, expel  Supervisors, about other members.
open inquiry           Supervisors, about other members.
complain               Supervisors, about storage processes and other supervisors.
compare                Administrators' clients and supervisors; storage processes report digests.
min replicas           Administrators' clients.
finalize               Administrators' clients.
drain, depart          Storage processes and supervisors, for themselves.
create, drop, alter    Clients and supervisors.
reconfigure            Administrators' clients and supervisors; a storage process only to give up
                       its own position. It must be planned for the current layout.
ready                  The receiver of the range transfer.
drop change            Administrators' clients, supervisors and the change's participants.
load messages          Clients; supervisors for expiry, and storage processes for receipts.
sync, headroom, votes  Storage processes.
pin, follow            Clients, for existing tables.
=====================  ===========================================================================

Anything else from a member is refused. Messages from non-members are *void*: they have no destinations and no
effect. The administrator's right is checked earlier, by the router, which replaces an unauthorised message
with `Denied`. Reads and writes, which only clients may send, are checked in `config`.
"""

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
    Restore,
)
from crescando.routing.loads import Loads
from crescando.routing.membership import AppMembership
from crescando.routing.rubberband.changes import RingChanges, begin_change, index_of
from crescando.routing.rubberband.keyspace import Contract, Replace
from crescando.routing.rubberband.messages import ConfigMessage, Reconfigure, decode_message
from crescando.routing.rubberband.ring import Ring


def admitted(
    message: Message,
    membership: AppMembership,
    ring: Ring,
    catalog: Catalog,
    changes: RingChanges,
    layout: MessageId | None,
    loads: Loads,
) -> ConfigMessage | None:
    """Decode and validate a configuration message. Return None if it is void, or raise `Refusal`."""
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
            if any(process in change.participants() for change in changes):
                raise Refusal(f"{process} cannot leave while it takes part in a ring change")
        case Reconfigure(move, _, predecessor):
            is_handover = isinstance(move, Replace | Contract) and move.process == sender
            if sender.role == "storage" and not is_handover:
                raise Refusal(f"{sender} may not change the ring: only clients and supervisors may")
            if predecessor != layout:
                raise Refusal("the change was planned for an outdated layout; plan again")
            begin_change(body, MessageId(sender, message.number), ring, changes, membership)
        case Ready(change_id, copy):
            copies = changes[index_of(changes, change_id)].copies
            if not 0 <= copy < len(copies) or copies[copy].receiver != sender:
                raise Refusal(f"{sender} is not the receiver of range transfer {copy}")
        case DropChange(change_id, _):
            change = changes[index_of(changes, change_id)]
            if sender.role == "storage" and sender not in change.participants():
                raise Refusal(f"{sender} does not take part in that change")
        case Command() | Restore():
            raise Refusal("routing plug-in 'rubberband' does not support commands")
        case _:
            check_control(sender, body, membership, catalog, loads)
    return body
