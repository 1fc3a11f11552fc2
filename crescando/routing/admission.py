"""Validate the configuration messages common to all store Configs: the sender's role and the preconditions.

`Rubberband` and `TableConfig` call these checks at a message's log position, so all routers refuse the same
messages. The role ``super`` is a supervisor. A failed check raises `Refusal`.
"""

from collections.abc import Container

from crescando.errors import OUTDATED
from crescando.levels import LEVEL, VERSION
from crescando.routing.base import Refusal
from crescando.routing.batch import Message
from crescando.routing.catalog import Catalog
from crescando.routing.control import (
    CatalogMessage,
    Compare,
    Complain,
    Denied,
    Depart,
    Drain,
    Expel,
    Finalize,
    Follow,
    LoadMessage,
    MembershipMessage,
    OpenInquiry,
    Pin,
    Publish,
    ReportDigests,
    SetMinReplicas,
    Stage,
    Suspect,
    Sync,
    Trust,
    Votes,
)
from crescando.routing.headroom import ReportHeadroom
from crescando.routing.loads import Loads
from crescando.routing.membership import ROLES, AppMembership
from crescando.types import ProcessId

LEASE_S_MAX = 86_400.0
"""Maximum lease of a pin, which can be renewed. A longer one is refused."""

FOLLOW_S_MAX = 14 * 86_400.0


def check_control(
    sender: ProcessId,
    body: MembershipMessage
    | CatalogMessage
    | Pin
    | Sync
    | Votes
    | Follow
    | ReportHeadroom
    | Denied
    | Finalize
    | LoadMessage,
    membership: AppMembership,
    catalog: Catalog,
    loads: Loads,
) -> None:
    """Raise `Refusal` if a member's message must not take effect."""
    match body:
        case Drain() | Depart():
            if sender.role == "client":
                raise Refusal(f"{sender} cannot drain: a client leaves instead")
        case OpenInquiry(accused) | Suspect(accused) | Trust(accused):
            _check_voter(sender, accused, membership)
        case Complain(accused):
            _check_voter(sender, accused, membership)
            if accused.role == "client":
                raise Refusal(f"{accused} is a client, which delays no other process")
        case Compare():
            if sender.role == "storage":
                raise Refusal(f"{sender} cannot compare replicas: only clients and supervisors can")
        case ReportDigests(_, ranges, foreign, digests):
            is_valid = all(each.key_range in ranges and each.table not in foreign for each in digests)
            if sender.role != "storage" or not is_valid:
                raise Refusal(f"{sender} cannot report digests of rows that it does not store")
        case SetMinReplicas(count):
            if sender.role != "client" or count < 1:
                raise Refusal(f"{sender} cannot set min_replicas to {count}: a client can, to at least 1")
        case Finalize(level):
            if sender.role != "client" or level > LEVEL:
                raise Refusal(
                    f"{sender} cannot raise the cluster to level {level}: a client can, and crescando "
                    f"{VERSION} supports up to {LEVEL}"
                )
        case Expel(processes):
            if sender.role != "super" or sender in processes:
                raise Refusal(f"{sender} cannot expel these processes: only a supervisor can, and not itself")
        case _ if isinstance(body, CatalogMessage):
            if sender.role == "storage":
                raise Refusal(f"{sender} may not change tables: only clients and supervisors may")
            catalog.after(body, sender)
            # Keys reserved by a load would reject rows, which no read could foresee.
            written = body.written if isinstance(body, Publish) else ()
            if isinstance(body, Stage):  # Such a load would wait for the fence, and then refuse the commit.
                written = tuple(key for key, _ in body.locks if key in dict(body.fences))
            if any(each.is_sealed and each.table in written for each in loads.open):
                raise Refusal(f"{OUTDATED}; a bulk load into a table that it writes is being committed")
        case Pin():
            _check_pin(sender, body, catalog)
        case Sync():
            if sender.role != "storage":
                raise Refusal(f"{sender} cannot synchronize logs: it is not a storage process")
        case Votes():
            if sender.role != "storage":
                raise Refusal(f"{sender} cannot vote on commits: it is not a storage process")
        case Follow(table, lease, lease_s):
            if sender.role != "client" or len(lease) > 16 or not 0 < lease_s <= FOLLOW_S_MAX:
                raise Refusal(f"{sender} cannot follow a table: it is not a client, or its lease is invalid")
            if catalog.by_id(table) is None:
                raise catalog.missing(table)
        case ReportHeadroom():
            if sender.role != "storage":
                raise Refusal(f"{sender} cannot report memory: it is not a storage process")
        case Denied(reason):
            raise Refusal(reason)
        case _:
            loads.check(body, sender.role, catalog.tables)


def _check_pin(sender: ProcessId, body: Pin, catalog: Catalog) -> None:
    if sender.role != "client":
        raise Refusal(f"{sender} is not a client; only clients can pin tables")
    if len(set(body.tables)) != len(body.tables):
        raise Refusal("a pin must not name a table twice")
    if not 0 < body.lease_s <= LEASE_S_MAX:
        raise Refusal(
            f"a pin's lease must be more than 0 and at most {LEASE_S_MAX:.0f} s, not {body.lease_s} s"
        )
    for table in body.tables:
        if catalog.by_id(table) is None:
            raise catalog.missing(table)


def check_join(
    message: Message, process: ProcessId, membership: AppMembership, owners: Container[ProcessId]
) -> None:
    """Raise `Refusal` if a process must not join; `owners` includes the failed owners of key ranges."""
    if process != message.sender:
        raise Refusal(f"{message.sender} cannot join on behalf of {process}")
    if process in membership:
        raise Refusal(f"{process} is already a member")
    if process.role not in ROLES:
        raise Refusal(f"a process of role {process.role!r} cannot join")
    # An expelled incarnation must not rejoin. Former members are not recorded, but one has already sent
    # message 1 or still owns key ranges.
    if message.number != 1 or process in owners:
        raise Refusal(f"{process} was a member before; it must join as a new incarnation")


def _check_voter(sender: ProcessId, accused: ProcessId, membership: AppMembership) -> None:
    if sender.role != "super":
        raise Refusal(f"{sender} is not a supervisor; only supervisors vote")
    if accused == sender:
        raise Refusal(f"{sender} cannot vote about itself; it can leave instead")
    if accused not in membership:
        raise Refusal(f"{accused} is not a member")
