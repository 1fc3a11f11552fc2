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
sync, headroom         storage processes
pin                    clients, of tables that exist
=====================  ====================================================

Anything else is refused. Messages of processes that are no members are void:
they have no destinations and no effect. (Data messages are checked where they
are routed, since a run of them is checked at once.)
"""

from __future__ import annotations

from crescando.errors import RemoteProtocolError
from crescando.routing.base import Refusal
from crescando.routing.batch import Message
from crescando.routing.catalog import Catalog
from crescando.routing.control import (
    AddColumn,
    CreateTable,
    Denied,
    DropChange,
    DropColumn,
    DropTable,
    Join,
    Leave,
    MessageId,
    Pin,
    Ready,
    Suspect,
    Sync,
    Trust,
)
from crescando.routing.headroom import ReportHeadroom
from crescando.routing.loads import Loads
from crescando.routing.rubberband.changes import Changes, begun, place_of
from crescando.routing.rubberband.keyspace import Contract, Replace
from crescando.routing.rubberband.membership import ROLES, Membership
from crescando.routing.rubberband.messages import ConfigMessage, Reconfigure, decode_message
from crescando.routing.rubberband.ring import Ring
from crescando.types import ProcessId

LEASE_S_MAX = 86_400.0
"""A pin lasts for a day at most, unless it is renewed."""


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
        _check_join(message, body.process, membership, ring)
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
        case Suspect(accused) | Trust(accused):
            _check_voter(sender, accused, membership)
        case CreateTable() | DropTable() | AddColumn() | DropColumn():
            if sender.role == "storage":
                raise Refusal(f"{sender} may not change tables: only clients and supers may")
            catalog.after(body)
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
        case Pin():
            _check_pin(sender, body, catalog)
        case Sync():
            if sender.role != "storage":
                raise Refusal(f"{sender} cannot synchronize logs: it is not a storage process")
        case ReportHeadroom():
            if sender.role != "storage":
                raise Refusal(f"{sender} cannot report memory: it is not a storage process")
        case Denied(reason):
            raise Refusal(reason)
        case _:
            loads.check(body, sender.role, catalog.tables)
    return body


def _check_pin(sender: ProcessId, body: Pin, catalog: Catalog) -> None:
    if sender.role != "client":
        raise Refusal(f"{sender} is not a client; only clients can pin tables")
    if not 0 < len(set(body.tables)) == len(body.tables):
        raise Refusal("a pin must name at least one table, without duplicates")
    if not 0 < body.lease_s <= LEASE_S_MAX:
        raise Refusal(
            f"a pin's lease must be more than 0 and at most {LEASE_S_MAX:.0f} s, not {body.lease_s} s"
        )
    for table in body.tables:
        if catalog.by_id(table) is None:
            raise catalog.missing(table)


def _check_join(message: Message, process: ProcessId, membership: Membership, ring: Ring) -> None:
    if process != message.sender:
        raise Refusal(f"{message.sender} cannot join on behalf of {process}")
    if process in membership:
        raise Refusal(f"{process} is already a member")
    if process.role not in ROLES:
        raise Refusal(f"a process of role {process.role!r} cannot join")
    # Whoever was expelled must not come back as the old member, of which a ring position
    # or a number above 1 is the trace.
    if message.number != 1 or process in ring.processes:
        raise Refusal(f"{process} was a member before; it must join as a new incarnation")


def _check_voter(sender: ProcessId, accused: ProcessId, membership: Membership) -> None:
    if sender.role != "super":
        raise Refusal(f"{sender} is not a super; only supers vote")
    if accused == sender:
        raise Refusal(f"{sender} cannot vote about itself; it can leave instead")
    if accused not in membership:
        raise Refusal(f"{accused} is not a member")
