"""The JSON Schema of relay.toml, which `relay config schema` prints.

It requires no key, because an environment variable can set any of them.
"""

import json

from release.reference._docstrings import PAGE, definition
from release.reference._keys import (
    SECTIONS,
    VARIANTS,
    Form,
    Model,
    Schema,
    form_of,
    keys_of,
    link_to,
    path_of,
    spellings,
    summary,
)


def files() -> dict[str, str]:
    definitions: Schema = {}
    service_docstring = definition("relay.config.settings.BaseSettings.service").docstring.value
    service = {"description": _hint(service_docstring), "type": "string"}
    sections = {name: _value(form_of(section), definitions) for name, section in SECTIONS.items()}
    schema = {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "$comment": "`make reference` generates this file from the settings classes.",
        "title": "relay.toml",
        "type": "object",
        "properties": {"service": service, **sections},
        "additionalProperties": False,
        "definitions": definitions,
    }
    # ASCII, so that it survives any shell's redirection.
    return {"relay/config/relay.schema.json": json.dumps(schema, indent=1) + "\n"}


def _value(form: Form, definitions: Schema) -> Schema:
    """Return the schema of a value, and add the tables in it to `definitions`."""
    if form.model:
        definitions[path_of(form.model)] = {"description": _hint(summary(form.model))} | _table(form.model, definitions)
    return form.schema


def _table(model: Model, definitions: Schema, prefix: str = "") -> Schema:
    properties = {
        key.name: {"description": prefix + _hint(key.description)}
        | ({} if key.default is None else {"default": key.default})
        | _value(key.form, definitions)
        for key in keys_of(model)
    }
    table = {"type": "object", "properties": properties}
    if model not in VARIANTS:
        return table | {"additionalProperties": model.model_config.get("extra") != "forbid"}

    chosen_by, models = VARIANTS[model].chosen_by, VARIANTS[model].models()
    properties[chosen_by]["anyOf"] = [{"enum": list(models)}, True]  # Any other name may be a plug-in's.
    common: Schema = {"patternProperties": {f"^({'|'.join(properties)})$": True}}
    cases = []
    for name, options in models.items():
        definitions[path_of(options)] = _table(options, definitions, f"({name}) ") | common
        chosen = {"properties": {chosen_by: {"type": "string", "pattern": spellings([name])}}, "required": [chosen_by]}
        cases.append({"if": chosen, "then": link_to(options)})
    # `if` gives an error that names the wrong key, but Taplo completes keys only from `anyOf`, which here always holds.
    shared = {"$ref": f"{link_to(model)['$ref']}/allOf/0"}
    return {"allOf": [table, *cases], "anyOf": [True, shared, *(case["then"] for case in cases)]}


def _hint(docstring: str) -> str:
    return PAGE.sub(r"`relay docs \1`", " ".join(docstring.split()))
