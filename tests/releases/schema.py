"""Print the schema of the imported release: its operators, and every type that a decoder reaches.

Each line has a kind, a name, options, and members that follow a semicolon each::

    struct routing.Leave array tag=leave; process: types.ProcessId

A type is named after its subpackage, so it can move within that. A union of named types or literals in a
field has a line of its own, which is named after the field.
"""

import re
from enum import Enum
from itertools import product
from typing import get_origin

import msgspec
from msgspec import inspect

from crescando.catalog.datatypes.registry import TYPES
from crescando.compute.functions import FUNCTIONS
from crescando.compute.statement import functions, shape
from crescando.errors import TypeMismatchError
from crescando.roles.protocol import codec
from crescando.schema import DataType
from crescando.transport.handshake import PROTOCOL
from tests.releases import decoders
from tests.releases.layout import former_name

PROBES = tuple(map(DataType, ("bool", "int32", "float64", "decimal(9,2)", "vardecimal", "string", "date")))
"""The argument types with which a typing rule that is a function is described."""

_ARRAY_PROBE = tuple(map(DataType, ("int64[]", "string", "int64[]")))

CASTABLE = [each for each in TYPES if each in PROBES or not (each.precision or each.descriptor.element)]

_RECORDS = inspect.StructType, inspect.NamedTupleType, inspect.DataclassType, inspect.TypedDictType
_COLLECTIONS = {inspect.ListType: "list", inspect.SetType: "set", inspect.FrozenSetType: "frozenset"}


class _Lines:
    def __init__(self):
        self.by_name = {}
        self._classes = {}

    def add(self, kind, name, members, options=()):
        self.by_name[name] = "; ".join([" ".join([kind, name, *options]), *members])

    def add_decoder(self, name, kinds):
        name = name.replace(" ", "")
        infos = [each for info in inspect.multi_type_info(kinds) for each in _alternatives(info)]
        self.add("decoder", name, sorted(self._describe(each, f"{name}.item") for each in infos))

    def _describe(self, info, place):
        """Return a type's expression, and add the lines of the types in it. `place` names its unions."""
        match info:
            case inspect.UnionType() | inspect.LiteralType():
                return self._union(info, place)
            case inspect.EnumType() | inspect.StructType() | inspect.NamedTupleType():
                return self._named(info)
            case inspect.DataclassType() | inspect.TypedDictType():
                return self._named(info)
            case inspect.VarTupleType():
                return f"tuple[{self._describe(info.item_type, place)}, ...]"
            case inspect.TupleType():
                items = (self._describe(each, f"{place}.{n}") for n, each in enumerate(info.item_types))
                return f"tuple[{', '.join(items)}]"
            case inspect.DictType():
                key = self._describe(info.key_type, f"{place}.key")
                return f"dict[{key}, {self._describe(info.value_type, place)}]"
            case inspect.CollectionType():
                return f"{_COLLECTIONS[type(info)]}[{self._describe(info.item_type, place)}]"
            case inspect.CustomType():
                return (get_origin(info.cls) or info.cls).__name__
            case inspect.Metadata():
                return self._describe(info.type, place)
        limits = [f"{name}={x}" for name, x in msgspec.structs.asdict(info).items() if x is not None]
        name = type(info).__name__.removesuffix("Type").lower()
        return f"{name}({', '.join(limits)})" if limits else name

    def _union(self, info, place):
        members, infos = [], _alternatives(info)
        for each in infos:
            is_literal = isinstance(each, inspect.LiteralType)
            members += map(repr, each.values) if is_literal else [self._describe(each, f"{place}.item")]
        has_literals = any(isinstance(each, inspect.LiteralType) for each in infos)
        if not has_literals and sum(isinstance(each, _RECORDS) for each in infos) < 2:
            return " | ".join(sorted(members))
        self.add("union", place, sorted(members))
        return place

    def _named(self, info):
        cls = get_origin(info.cls) or info.cls
        name = self._name_of(cls)
        if name in self._classes:
            if self._classes[name] is not cls:
                raise TypeError(f"{cls} and {self._classes[name]} are both named {name}; rename the new one")
            return name
        self._classes[name] = cls
        if isinstance(info, inspect.EnumType):
            self.add("enum", name, _enum_members(cls))
            return name
        fields = [self._field(each, name) for each in info.fields]
        if isinstance(info, inspect.NamedTupleType):
            self.add("namedtuple", name, fields)
        else:
            self.add("struct", name, fields, _options(info))
        return name

    @staticmethod
    def _name_of(cls):
        package, *rest = former_name(cls.__module__).removeprefix("crescando.").split(".")
        # These modules repeat names of their subpackage, or were outside it in the previous release.
        prefix = rest[-1] if rest[-1:] in (["format"], ["handshake"], ["segment_format"]) else package
        return f"{prefix}.{cls.__qualname__}"

    def _field(self, field, owner):
        described = f"{field.encode_name}: {self._describe(field.type, f'{owner}.{field.encode_name}')}"
        if field.required:
            return described
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        return f"{described} = {_literal(default)}"


def _alternatives(info):
    return info.types if isinstance(info, inspect.UnionType) else (info,)


def _options(info):
    if not isinstance(info, inspect.StructType):
        return ["map"]
    options = ["array" if info.array_like else "map"]
    if info.tag is not None:
        options.append(f"tag={info.tag}" if info.array_like else f"{info.tag_field}={info.tag}")
    if info.forbid_unknown_fields:
        options.append("strict")
    return options


def _enum_members(cls):
    if cls is DataType:  # Most of its members are registered at import.
        return sorted({re.sub(r"\(\d+,\d+\)", "(p,s)", each.value) for each in TYPES})
    return [f"{each.name} = {each.value!r}" for each in cls]


def _literal(default):
    """Return a default as it is encoded, so that the names of classes do not matter."""
    if isinstance(default, Enum):
        return repr(default.value)
    if isinstance(default, bytes | float):
        return repr(default)
    if isinstance(default, msgspec.Struct) and default == _default_instance(type(default)):
        return "defaults"
    return msgspec.json.encode(default, enc_hook=list, order="deterministic").decode()


def _default_instance(cls):
    return cls() if not any(each.required for each in msgspec.structs.fields(cls)) else None


def accepted_types(op):
    """Return the argument types of an operator's signatures, or those of `PROBES` that it accepts."""
    least, most = functions.OPERATORS[op].arity
    declared = [each.arguments for each in FUNCTIONS[op].signatures] if op in FUNCTIONS else []
    if op not in FUNCTIONS or FUNCTIONS[op].typing:
        counts = range(least, min(most, max(least, 2)) + 1)
        declared += [each for n in counts if n <= 3 for each in product(PROBES, repeat=n)]
        declared += [_ARRAY_PROBE[:n] for n in (2, 3) if least <= n <= most]
    # One function lists every decimal type.
    usual = [each for each in declared if all(x in PROBES or not x.precision for x in each)]
    return [each for each in dict.fromkeys(usual) if _result(functions.result_type, op, each)]


def _result(typing, *arguments):
    try:
        return typing(*arguments)
    except TypeMismatchError:
        return None


def _signature(arguments, result):
    return f"({' '.join(each.value for each in arguments)}) {result.value}"


def _add_operators(lines):
    for op, operator in functions.OPERATORS.items():
        signatures = [_signature(each, functions.result_type(op, each)) for each in accepted_types(op)]
        options = ["arity={}..{}".format(*operator.arity), *["read_only"] * operator.is_read_only]
        lines.add("operator", f"operator:{op}", sorted(signatures), options)
    casts = [_signature([x], to) for x, to in product(CASTABLE, CASTABLE) if functions.can_cast(x, to)]
    lines.add("operator", f"operator:{functions.CAST}", sorted(casts))
    lines.add("operator", f"operator:{functions.LOOKUP}", [])
    for name in functions.AGGREGATES | functions.DISTINCT_SUMS.keys():
        results = {each: _result(functions.aggregate_type, name, each) for each in PROBES}
        signatures = [_signature([each], result) for each, result in results.items() if result]
        lines.add("operator", f"aggregate:{name}", sorted(signatures))


def schema():
    """Return the schema as sorted lines."""
    lines = _Lines()
    for name, kind in decoders.decoded_types().items():
        lines.add_decoder(name, [kind])
    for name, kinds in decoders.wire_unions().items():
        lines.add_decoder(name, kinds)
    lines.add_decoder("wire:handshake", decoders.handshakes())
    lines.add("enum", "wire:protocol", [f"PROTOCOL = {PROTOCOL}"])
    lines.add("enum", "wire:arrays", [f"{dtype.str} = {code}" for dtype, code in codec._CODES.items()])
    lines.add("enum", "engine:arrays", sorted(each.decode() for each in shape._DTYPES))
    _add_operators(lines)
    return "".join(f"{line}\n" for line in sorted(lines.by_name.values()))


if __name__ == "__main__":
    print(schema(), end="")
