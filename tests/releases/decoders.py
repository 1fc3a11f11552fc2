"""Find the msgspec decoders of the imported release by searching its source.

A decoder's type is evaluated in the namespace of its module. If that is impossible, as for a local variable,
`INDIRECT` must list the decoder, so that none escapes the frozen schema.
"""

import ast
import re
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import crescando
from tests.releases.layout import former_name

PRIVATE = {
    "testing": "Both sides are one test.",
    "spark": "A driver and its executors are upgraded together.",
    "datatypes/json.py": "It parses the user's JSON.",
    "nodes/launch/launcher.py": "It reads the output of its own children.",
}
"""By `former_name`, the folders and files whose data never passes between releases, with the reasons."""

INDIRECT = {
    ("protocol/codec.py", "union"): "See `wire_unions`.",
    ("transport/handshake.py", "kind"): "See `handshakes`.",
    ("routing/tables.py", "cls"): "The options of a routing plug-in, which has its own version.",
    ("routing/tables.py", "self.rules_type"): "The state of a routing plug-in.",
    ("routing/tables.py", "expected"): "The state of a routing plug-in.",
    ("routing/tables.py", ""): "The state of a routing plug-in.",
    ("backups/routing_state.py", "config.rules_type"): "The state of a routing plug-in.",
    ("backups/routing_state.py", ""): "The state of a routing plug-in.",
    ("durability/entries.py", ""): "A list of constants.",
    ("engine/kv/rows.py", ""): "A list of values that stays in the process.",
    ("sql/postgres/locales.py", ""): "A mapping of strings.",
}
"""By file and type expression, why a decoder needs no type of its own. An untyped one has no expression."""

_CALLEE = re.compile(r"(msgpack|msgspec\.json)\.(Decoder|decode)$|msgspec\.convert$")
_MENTION = re.compile(r"msgpack|msgspec\.(json|convert)|from msgspec import .*(json|convert)")
_HIDING_NAMES = {"Decoder", "decode", "convert", "json"}


class UnknownDecoderError(Exception):
    """The type of a decoder cannot be determined."""


def decoded_types():
    """Return the type of each decoder, by a name such as ``routing:ControlMessage``."""
    found = {}
    for module, code in _sources():
        file = Path(*former_name(module).split(".")[1:]).with_suffix(".py")
        if file.parts[0] in PRIVATE or file.as_posix() in PRIVATE or not _MENTION.search(code):
            continue
        for expression in _type_expressions(file, code):
            if (file.as_posix(), expression) in INDIRECT:
                continue
            name, kind = f"{file.with_suffix('').parts[0]}:{expression}", _evaluated(module, file, expression)
            if found.setdefault(name, kind) != kind:
                raise UnknownDecoderError(f"two decoders of different types are named {name}; rename one")
    return found


def _sources():
    """Yield the name and text of each module, including the follower's `mirror`, which stores state."""
    packages = {"crescando": Path(crescando.__file__).parent}
    if not (packages["crescando"] / "mirror" / "state.py").exists():  # The previous release has it here.
        packages["crescando_postgres.mirror"] = Path(find_spec("crescando_postgres.mirror").origin).parent
    for name, folder in packages.items():
        for path in sorted(folder.rglob("*.py")):
            yield ".".join([name, *path.relative_to(folder).with_suffix("").parts]), path.read_text()


def _type_expressions(file, code):
    for node in ast.walk(ast.parse(code)):
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("msgspec"):
            if names := _HIDING_NAMES.intersection(each.name for each in node.names):
                raise UnknownDecoderError(f"{file} imports {min(names)} from msgspec; use its full name")
        elif isinstance(node, ast.Call) and _CALLEE.search(callee := ast.unparse(node.func)):
            given = [each.value for each in node.keywords if each.arg == "type"]
            given += node.args if callee.endswith("Decoder") else node.args[1:]
            yield ast.unparse(given[0]) if given else ""


def _evaluated(name, file, expression):
    module = import_module(name.removesuffix(".__init__"))
    try:
        return eval(expression, vars(module))
    except NameError, SyntaxError:
        raise UnknownDecoderError(
            f"{file} has a decoder of the unknown type {expression!r}; use a type that is visible at the top "
            "of the module, or list the decoder in INDIRECT in tests/releases/decoders.py"
        ) from None


def wire_unions():
    """Return the forms in which messages are sent, by a name such as ``wire:client>storage``."""
    from crescando.roles.protocol.declarations import DEFAULT

    found = {}
    for declaration in DEFAULT:
        for sender, receiver in declaration.roles:
            found.setdefault(f"wire:{sender}>{receiver}", []).append(declaration.form or declaration.message)
    return found


def handshakes():
    """Return the handshake messages."""
    from crescando.transport import handshake

    return list(handshake._DECODERS)
