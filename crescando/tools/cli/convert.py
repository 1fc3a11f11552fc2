"""The ``convert`` command, which gives the tables of SQLAlchemy models PostgreSQL's types and constraints."""

import argparse
from typing import Any

from crescando.tools.cli.output import printable
from crescando.tools.cli.target import add_target, open_target


def register(commands: Any) -> None:
    summary = "convert the tables that SQLAlchemy created with crescando 0.8 or earlier"
    command = commands.add_parser(
        "convert",
        help=summary,
        description="Convert columns to PostgreSQL's types and enforce the recorded constraints, in one "
        "transaction. The error of a model that needs this lists the arguments.",
    )
    command.add_argument(
        "columns",
        nargs="*",
        metavar="TABLE.COLUMN=TYPE",
        help="TYPE is uuid, time, json, jsonb, interval, an array of these, numeric or identity",
    )
    command.add_argument(
        "--constraints",
        choices=("enforce", "record"),
        default="enforce",
        help="with record, constraints that are only recorded stay so (default: enforce)",
    )
    add_target(command)
    command.set_defaults(run=_run)


def _run(args: argparse.Namespace) -> int:
    from crescando import dbapi
    from crescando.dbapi.conversion import convert_columns
    from crescando.dbapi.enforcement import enforce_recorded
    from crescando.dbapi.errors import translated

    with open_target(args, create=False) as store, dbapi.connect(store) as connection, translated():
        lines = [f"converted {each}" for each in convert_columns(connection, args.columns)]
        if args.constraints == "enforce":
            lines += (f"enforced {each}" for each in enforce_recorded(connection))
    for line in lines or ["nothing needs to be converted"]:
        print(printable(line))
    return 0
