"""Random Avro schemas, and values of them. Names come from small pools, so that unions are often ambiguous."""

import base64
import itertools
from typing import Any, NamedTuple

PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
TEXTS = ["", "a", "zoë 😀", "NaN", "1990", 'a"\\\n\0', "x" * 200]


class Value(NamedTuple):
    plain: Any
    """As an application writes it: without the wrappers of records and maps in unions, and without some defaults."""
    wrapped: Any
    """The same with all wrappers."""
    avro: Any
    """In Avro's JSON encoding."""


class Generator:
    def __init__(self, random):
        self.random = random
        self.numbers = itertools.count()
        self.named = []
        """The name in a union and the maker of values of each named type that is complete."""

    def type(self, depth=3, namespace=""):
        """A schema, and a function that makes a `Value` of it."""
        if depth and self.random.random() < 0.4:
            return self.union(depth, namespace)
        return self.branch(depth, namespace)[1:]

    def branch(self, depth, namespace, kind=None):
        """The same for a type that is no union, after its name in a union."""
        kinds = [*PRIMITIVES, "enum", "fixed", "known", *["record", "record", "array", "map"] * depth]
        kind = kind or self.random.choice(kinds)
        if kind == "known" and self.named:
            name, make = self.random.choice(self.named)
            space, _, short = name.rpartition(".")
            return name, short if space == namespace else name, make
        if kind in {"array", "map"}:
            return kind, *self.collection(kind, depth, namespace)
        if kind in {"record", "enum", "fixed"}:
            return self.definition(kind, depth, namespace)
        kind = "string" if kind == "known" else kind
        return kind, self.random.choice([kind, {"type": kind}]), lambda: self.primitive(kind)

    def primitive(self, kind, size=None):
        random = self.random
        if kind == "bytes":
            data = random.randbytes(random.randrange(5) if size is None else size)
            text = random.choice([base64.b64encode(data).decode(), f"\\x{data.hex()}"])
            return Value(text, text, data.decode("latin-1"))
        bits = 31 if kind == "int" else 63
        whole = random.choice([0, -(2**bits), 2**bits - 1, random.getrandbits(random.randint(1, bits))])
        number = random.choice(
            [whole, round(random.uniform(-180, 180), 6), random.random() * 10.0 ** -random.randrange(50)]
        )
        values = {"null": None, "boolean": whole > 0, "int": whole, "long": whole, "string": random.choice(TEXTS)}
        return Value(*[values.get(kind, number)] * 3)

    def collection(self, kind, depth, namespace):
        schema, make_item = self.type(depth - 1, namespace)

        def make():
            items = {key: make_item() for key in self.random.sample(["a", "b", "é"], self.random.randrange(3))}
            forms = [{key: item[form] for key, item in items.items()} for form in range(3)]
            return Value(*(form if kind == "map" else list(form.values()) for form in forms))

        return {"type": kind, "items" if kind == "array" else "values": schema}, make

    def definition(self, kind, depth, namespace):
        random, short = self.random, f"T{next(self.numbers)}"
        space = random.choice([namespace, namespace, "shop", "shop.v2", ""])
        name = f"{space}.{short}".removeprefix(".")
        spellings = [{"name": short, "namespace": space}]
        spellings += [{"name": name}] * bool(space) + [{"name": short}] * (space == namespace)
        if kind == "record":
            attributes, make = self.record(depth, space)
        elif kind == "enum":
            symbols = random.sample(["A", "B", "É"], 2)
            attributes, make = {"symbols": symbols}, lambda: Value(*[random.choice(symbols)] * 3)
        else:
            attributes, make = {"size": 3}, lambda: self.primitive("bytes", 3)
        self.named.append((name, make))
        return name, {"type": kind, **random.choice(spellings), **attributes}, make

    def record(self, depth, namespace):
        fields, makers, defaults = [], {}, {}
        for name in self.random.sample(["a", "b", "c"], self.random.randint(1, 3)):
            if self.random.random() < 0.4:
                _, schema, makers[name] = self.branch(0, namespace, self.random.choice([*PRIMITIVES, "enum", "fixed"]))
                defaults[name] = makers[name]().avro
            else:
                schema, makers[name] = self.type(depth - 1, namespace)
            fields.append({"name": name, "type": schema} | ({"default": defaults[name]} if name in defaults else {}))

        def make():
            given = {name: one() for name, one in makers.items() if name not in defaults or self.random.random() < 0.5}
            plain, wrapped, avro = ({name: value[form] for name, value in given.items()} for form in range(3))
            return Value(plain, wrapped, defaults | avro)

        return {"fields": fields}, make

    def union(self, depth, namespace):
        branches = {}
        for _ in range(self.random.randint(1, 4)):
            known = len(self.named)
            name, *rest = self.branch(depth, namespace)
            if branches.setdefault(name, rest) is not rest:
                del self.named[known:]

        def make():
            name = self.random.choice(list(branches))
            value = branches[name][1]()
            if name == "null":
                return value
            # Between a number's or a string's types, the order decides.
            bare = isinstance(value.avro, (dict, list, bool)) or len(branches.keys() - {"null"}) == 1
            return Value(value.plain if bare else {name: value.plain}, {name: value.wrapped}, {name: value.avro})

        return [schema for schema, _ in branches.values()], make
