"""Validates a payload against a JSON Schema. The payload's bytes are sent unchanged, behind the schema's id."""

from decimal import localcontext
from functools import cache
from itertools import pairwise
from typing import Any, cast
from urllib.parse import urldefrag, urljoin

from jsonschema import Draft7Validator, SchemaError, ValidationError
from jsonschema.exceptions import best_match
from jsonschema.validators import validator_for
from referencing import Registry, Resource, Specification
from referencing.exceptions import NoSuchResource, Unresolvable
from referencing.jsonschema import specification_with

from sinks.kafka.schema_registry import patterns, values
from sinks.kafka.schema_registry.registry import ResolvedSchema, SchemaUnavailable
from sinks.kafka.schema_registry.values import Mismatch


class JsonSchemaCodec:
    """Validates JSON against one JSON Schema, and prefixes it, unchanged, with the header of Confluent's wire format.
    The schema itself decides about unknown fields.
    """

    sole_field: str | None = None

    def __init__(self, resolved: ResolvedSchema) -> None:
        schema = values.parse(str(resolved.schema.schema_str))
        validator = validator_for(schema, default=Draft7Validator)
        try:
            validator.check_schema(schema, format_checker=patterns.FORMAT_CHECKER)
        except SchemaError as error:
            raise SchemaUnavailable(f"the schema is invalid at {error.json_path}: {error.message}"[:300]) from None
        draft = specification_with(validator.ID_OF(validator.META_SCHEMA))
        self._validator = validator(schema, registry=_references(resolved, draft.create_resource(schema), draft))
        self._header = resolved.header

    def named(self, name: str) -> JsonSchemaCodec:
        """Return this codec: the bytes of a JSON record do not say which of the schema's types it is."""
        return self

    def encode(self, text: bytes) -> bytes:
        value = values.parse(text)
        try:
            with patterns.as_ecmascript(), localcontext(prec=2 * values.MAX_DIGITS):
                # `multipleOf` needs the higher precision to divide long numbers exactly.
                error = best_match(self._validator.iter_errors(value))
        except Unresolvable as unresolvable:
            raise SchemaUnavailable(f"the schema's $ref {unresolvable.ref} is not among its references") from None
        except ArithmeticError:
            raise Mismatch("a number has too many digits to be validated") from None
        if error is not None:
            raise _mismatch(error)
        return self._header + text


def _references(resolved: ResolvedSchema, root: Resource[Any], draft: Specification[Any]) -> Registry[Any]:
    """Return a registry that resolves a `$ref` to the schema's registered references. It never downloads a schema.

    A reference's name is the text of a `$ref`, so it is relative to the address of the document that uses it.
    """
    by_name = {
        urldefrag(name).url: Resource.from_contents(values.parse(str(schema.schema_str)), default_specification=draft)
        for name, schema in resolved.references.items()
    }
    base = root.id() or ""
    addresses = [*by_name, *(resource.id() or "" for resource in by_name.values())]
    bases = dict.fromkeys([base, *addresses, *(urljoin(base, address) for address in addresses)])

    @cache
    def retrieve(uri: str) -> Resource[Any]:
        for base_uri in bases:
            for name, resource in by_name.items():
                if urljoin(base_uri, name) == uri:
                    return resource
        raise NoSuchResource(ref=uri)  # type: ignore[call-arg]

    registry: Registry[Any] = Registry(retrieve=retrieve)  # type: ignore[call-arg]
    return registry.with_resources(by_name.items()).crawl()


def _mismatch(error: ValidationError) -> Mismatch:
    """Convert a validation error to a `Mismatch` that names the field and the broken rule. The library's own message is
    not used, because it quotes the payload's value.
    """
    declared_names = {name for keyword, name in pairwise(error.absolute_schema_path) if keyword == "properties"}
    path = [step if isinstance(step, int) or step in declared_names else "*" for step in error.absolute_path]
    keyword, rule, value, schema = cast(Any, (error.validator, error.validator_value, error.instance, error.schema))
    if keyword == "required" and isinstance(rule, list):
        return Mismatch("it is required, and missing", *path, next(name for name in rule if name not in value))
    if keyword == "additionalProperties":
        matchers = [patterns.compiled(pattern) for pattern in schema.get("patternProperties", ())]
        extra_names = (name for name in value if name not in schema.get("properties", ()))
        mismatch = values.unknown_field(
            next(name for name in extra_names if not any(matches(name) for matches in matchers))
        )
        return Mismatch(mismatch.problem, *path, *mismatch.path)
    if keyword == "type":
        expected = " or ".join(map(str, rule if isinstance(rule, list) else [rule]))
        return Mismatch(values.wrong_type(expected, value).problem, *path)
    return Mismatch(f'it violates "{keyword}" of the schema' if keyword else "the schema allows no value", *path)
