"""The options of ``crescando-postgres`` that concern following."""

import argparse
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

import crescando
from crescando.errors import SpecError
from crescando_postgres import follow
from crescando_postgres.passwords import Password

PASSWORD_VARIABLE = "CRESCANDO_SOURCE_PASSWORD"

_NEED_SOURCE = [
    *("publication", "source_password_file", "slot", "as_text"),
    *("partition_by", "reference", "recopy", "stop_all"),
]


class Parser(argparse.ArgumentParser):
    """Does not repeat a misplaced URL or password in its errors."""

    def error(self, message: str) -> NoReturn:
        """Print the usage and the message, and exit."""
        super().error(re.sub(r"(?s)(://|password[ =]).*", r"\1...", message))


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the group of options."""
    add = parser.add_argument_group("following a PostgreSQL database").add_argument
    add("--follow", metavar="URL", help="copy tables from this database, and keep them current")
    add("--publication", metavar="NAME", help="the source's publication that lists the tables")
    add(
        "--check",
        action="store_true",
        help="change nothing: report on the source, print the SQL for a safe publication, and exit",
    )
    add(
        "--source-password-file",
        metavar="FILE",
        help=f"the source's password (default: ${PASSWORD_VARIABLE})",
    )
    add("--slot", metavar="NAME", help="the replication slot to create (default: crescando_PUBLICATION)")
    add(
        "--as-text", metavar="SCHEMA.TABLE.COLUMN", action="append", help="store a column as text; repeatable"
    )
    add(
        "--partition-by",
        metavar="[SCHEMA.TABLE.]COLUMN",
        action="append",
        help="partition the large tables, or one table, by this column; repeatable",
    )
    add("--reference", metavar="SCHEMA.TABLE", action="append", help="keep a table on every node; repeatable")
    add(
        "--recopy",
        action="store_true",
        help="copy the tables again after a lost slot, a failover or a restore",
    )
    add("--stop-all", action="store_true", help="let a problem of one table stop all tables")
    add(
        "--verify", action="store_true", help="compare the tables with the source; exit with 1 if one differs"
    )
    add("--unfollow", action="store_true", help="drop the slot, make the tables writable, and exit")


def check(args: argparse.Namespace) -> bool:
    """Serve ``--check``, and return whether the source has passed."""
    if args.follow is None or args.verify or args.unfollow:
        raise SpecError("--check needs --follow URL, and excludes --verify and --unfollow")
    # The scratch store would start a compiler, which writes a cache.
    os.environ["CRESCANDO_KERNELS"] = "numpy"
    password = Password(args.source_password_file, PASSWORD_VARIABLE).current
    report = follow.check(args.follow, args.publication, password=password, as_text=args.as_text or ())
    print(report)
    return report.has_passed


class Following:
    """The options, checked before the store is opened."""

    def __init__(self, args: argparse.Namespace) -> None:
        if args.db.startswith(("postgres://", "postgresql://")):
            raise SpecError("--db takes a directory or a crescando:// URL; give a PostgreSQL URL to --follow")
        if args.verify and (args.follow is None or args.unfollow or args.recopy):
            raise SpecError("--verify needs --follow URL, and excludes --unfollow and --recopy")
        if args.follow is None and not args.unfollow:
            for name in _NEED_SOURCE:
                if getattr(args, name):
                    raise SpecError(f"--{name.replace('_', '-')} needs --follow URL")
        elif args.publication is None:
            raise SpecError(f"--{'unfollow' if args.unfollow else 'follow'} needs --publication NAME")
        if (
            (args.unfollow or args.verify)
            and "://" not in args.db
            and not Path(args.db).expanduser().is_dir()
        ):
            raise SpecError(f"there is no data directory {args.db}")
        self._args, self._password = args, Password(args.source_password_file, PASSWORD_VARIABLE).current

    @contextmanager
    def running(self, store: crescando.Session) -> Iterator[None]:
        """Run the follower, if the options ask for one."""
        args = self._args
        if args.follow is None:
            yield
            return
        follower = follow.Follower(
            store,
            args.follow,
            args.publication,
            slot=args.slot,
            password=self._password,
            as_text=args.as_text or (),
            recopy=args.recopy,
            progress=True,
            stop_all=args.stop_all,
            partition_by=args.partition_by or (),
            reference=args.reference or (),
        )
        try:
            with follower:
                yield
        finally:
            if args.db == ":memory:":  # Nothing could resume from the slot.
                self.end(store)

    def verify(self, store: crescando.Session) -> bool:
        """Serve ``--verify``, and return whether all tables are equal."""
        args = self._args
        found = follow.verify(
            store, args.follow, args.publication, password=self._password, as_text=args.as_text or ()
        )
        for each in found:
            print(f"{each.table}: {each.problem or 'equal'}")
        return not any(each.problem for each in found)

    def end(self, store: crescando.Session) -> None:
        """Serve ``--unfollow``."""
        follow.unfollow(store, self._args.follow, self._args.publication, password=self._password)
        print(f'no longer following publication "{self._args.publication}"')
