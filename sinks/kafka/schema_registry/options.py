"""The configuration table `[sinks.NAME.schema_registry]`."""

import re
from typing import Any, Final, Literal
from urllib.parse import urlsplit

from pydantic import BaseModel, ConfigDict, Field, PositiveInt, field_validator

from sinks.template import Template

WAITING_SUBJECT: Final = "subject "
"""The prefix that marks a deferred destination as a subject. Its space rules out a clash with a topic name."""

_TOPIC_OR_BRACE = re.compile(r"\{\{|\}\}|\{topic\}")


class RegistryOptions(BaseModel):
    """The registry's address, and the subjects whose schemas encode a sink's records.

    See docs/sinks/schema-registry.md.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    url: str
    """The registry's base URL, or several separated by commas. For Apicurio, append `/apis/ccompat/v7`."""
    subject: str = "{topic}-value"
    """The template of the subject for record values.

    `{topic}` is the record's topic; the other placeholders are those of the sink's `topic` option. For one schema for
    each kind of message, use `"{kind}"`.
    """
    version: PositiveInt | None = None
    """A fixed version of `subject`. The default is the latest."""
    key_subject: str | None = None
    """The template of the subject for record keys, usually `"{topic}-key"`. Without it, keys are sent as UTF-8 text."""
    record_name: str | dict[str, str] | None = None
    """The Avro record or Protobuf message that encodes a payload, if the schema has several. Give a template, or a
    table of names by `kind`. An empty name, or a kind that the table lacks, selects no type.
    """
    key_record_name: str | None = None
    """The template for the name of the Avro record or Protobuf message that encodes a key."""
    unknown_fields: Literal["reject", "ignore"] = "reject"
    """For a payload field that an Avro or Protobuf schema lacks: `reject` makes the message dead, `ignore` drops the
    field.

    A JSON Schema has its own rules for unknown fields.
    """
    client: dict[str, Any] = Field(default_factory=dict)
    """Options of confluent-kafka's `SchemaRegistryClient`, such as `basic.auth.user.info` and `ssl.ca.location`."""

    @field_validator("url")
    @classmethod
    def _http_urls(cls, url: str) -> str:
        urls = [urlsplit(text.strip()) for text in url.split(",")]
        if not all(parts.scheme in {"http", "https"} and parts.hostname for parts in urls):
            raise ValueError('an HTTP or HTTPS URL, such as "https://registry:8081"')
        return url

    @field_validator("subject", "key_subject", "record_name", "key_record_name")
    @classmethod
    def _valid_template(cls, text: Any) -> Any:
        if isinstance(text, str):
            subject_template(text, "topic")
        return text


def subject_template(subject: str, topic: str) -> Template:
    """Parse a subject template, with `{topic}` replaced by the template text `topic`. Raises `ValueError`."""
    return Template(_TOPIC_OR_BRACE.sub(lambda match: topic if match[0] == "{topic}" else match[0], subject))
