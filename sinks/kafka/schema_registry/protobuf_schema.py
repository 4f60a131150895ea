"""Compiles a Protobuf schema of a registry, with its references and the standard files that it imports."""

import base64
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from google.protobuf import descriptor_pool
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from sinks.kafka.schema_registry.registry import ResolvedSchema, SchemaUnavailable

# Only a subprocess uses grpc_tools. Importing it here lets the configuration check report a missing extra.
import_module("grpc_tools")
import_module("confluent_kafka.schema_registry.protobuf")  # This adds Confluent's standard files to the default pool.

COMPILE_TIMEOUT_S: Final = 10.0
_ROOT_FILE: Final = "outbox-relay-subject.proto"
_META_FILE: Final = "confluent/meta.proto"
_BASE64: Final = re.compile(r"[A-Za-z0-9+/]+=*")
_STANDARD_IMPORT: Final = re.compile(r"""["']((?:google|confluent)/[\w/]+\.proto)["']""")
_GOOGLE_FILE: Final = re.compile(r"(google/(?:protobuf|type|api|rpc)/\w+)\.proto")
_MAP_ENTRY: Final = re.compile(r"\boption\s+map_entry\s*=\s*true\b")


def read(resolved: ResolvedSchema) -> tuple[Any, dict[str, tuple[int, ...]]]:
    """Return a descriptor pool with the schema's types, and the index path of each message type by full name, in the
    file's order. The wire format identifies a type by that path. Raises `SchemaUnavailable`.
    """
    files: dict[str, Any] = {}
    for name, schema in [*resolved.references.items(), (_ROOT_FILE, resolved.schema)]:
        _add_file(files, name, str(schema.schema_str))
    pool = descriptor_pool.DescriptorPool()
    for file in files.values():
        pool.Add(file)
    root = files[_ROOT_FILE]
    if not root.message_type and len(root.dependency) == len(root.public_dependency) == 1:
        # Confluent treats a file that has only an `import public` as the imported file.
        root = files[root.dependency[0]]
    if not root.message_type:
        raise SchemaUnavailable("the Protobuf schema defines no message")
    messages = _messages(root.message_type, root.package, ())
    return pool, {name: indexes for name, indexes, message in messages if not message.options.map_entry}


def _messages(messages: Any, scope: str, parent_indexes: tuple[int, ...]) -> Iterator[tuple[str, tuple[int, ...], Any]]:
    """Yield the full name, indexes and `DescriptorProto` of each message, and then those of its nested messages."""
    for index, message in enumerate(messages):
        name = f"{scope}.{message.name}".removeprefix(".")
        indexes = (*parent_indexes, index)
        yield name, indexes, message
        yield from _messages(message.nested_type, name, indexes)


def _add_file(files: dict[str, Any], name: str, text: str) -> None:
    """Add the schema `text` to `files` under `name`, as a `FileDescriptorProto`, after the standard files that it
    imports. Does nothing if `name` is there.

    `text` is `.proto` source, or a descriptor in base64: some registries return that if a client registered it so.
    """
    if name in files:
        return
    if _BASE64.fullmatch(text):
        file = FileDescriptorProto.FromString(base64.b64decode(text))
        for dependency in file.dependency:
            _add_standard_file(files, dependency)
    else:
        if "(confluent." in text and _META_FILE not in text:
            text += f'\nimport "{_META_FILE}";'  # Confluent knows its own options without the import.
        for dependency in _STANDARD_IMPORT.findall(text):
            _add_standard_file(files, dependency)
        # A registry may expand a map into an entry type with the option `map_entry`, which protoc refuses in source.
        # Compile with another option as a marker, from which `_restore_maps` sets `map_entry` again.
        file = _compile(_MAP_ENTRY.sub("option no_standard_descriptor_accessor = true", text), files)
        _restore_maps(file)
    file.name = name
    files[name] = file


def _add_standard_file(files: dict[str, Any], name: str) -> None:
    """Add a standard file, such as `google/protobuf/timestamp.proto`, and its imports to `files`, from Protobuf's
    default pool. Schemas import such files without a registry reference. An unknown name is skipped.
    """
    if name in files:
        return
    if match := _GOOGLE_FILE.fullmatch(name):
        with suppress(ImportError):
            import_module(f"{match[1].replace('/', '.')}_pb2")
    pool = descriptor_pool.Default()
    try:
        # Older releases of confluent-kafka load this file under another name than registries use.
        is_decimal = name == "confluent/type/decimal.proto"
        descriptor = (
            pool.FindFileContainingSymbol("confluent.type.Decimal") if is_decimal else pool.FindFileByName(name)
        )
    except KeyError:
        return  # Compiling or loading the importing schema will report the missing file.
    for dependency in descriptor.dependencies:
        _add_standard_file(files, dependency.name)
    files[name] = FileDescriptorProto.FromString(descriptor.serialized_pb)
    files[name].name = name


def _compile(source: str, imports: dict[str, Any]) -> Any:
    """Compile `.proto` source with protoc in a subprocess, and return its `FileDescriptorProto`. It can import only the
    descriptors in `imports`, and no local file. Raises `SchemaUnavailable` if it does not compile.
    """
    with tempfile.TemporaryDirectory(prefix="outbox-relay-") as name:
        folder = Path(name)
        (folder / _ROOT_FILE).write_text(source, encoding="utf-8")
        (folder / "imports").write_bytes(FileDescriptorSet(file=imports.values()).SerializeToString())
        # Run protoc in a subprocess, because it writes its errors to standard error.
        script = "import sys; from grpc_tools import protoc; sys.exit(protoc.main(sys.argv))"
        arguments = ["--proto_path=.", "--descriptor_set_in=imports", "--descriptor_set_out=result", _ROOT_FILE]
        command = [sys.executable, "-P", "-c", script, *arguments]
        process = subprocess.run(command, cwd=folder, capture_output=True, timeout=COMPILE_TIMEOUT_S, check=False)
        if process.returncode:
            errors = " ".join(process.stderr.decode(errors="replace").replace(f"{_ROOT_FILE}:", "line ").split())
            raise SchemaUnavailable(f"the Protobuf schema does not compile: {errors[:300]}")
        return FileDescriptorSet.FromString((folder / "result").read_bytes()).file[0]


def _restore_maps(file: Any) -> None:
    """Order a compiled file's map entry types as Confluent's consumers do, and restore their option `map_entry`."""
    for _, _, message in _messages(file.message_type, "", ()):
        # The entry types that protoc generated come last, to preserve the indexes of other nested messages.
        message.nested_type.sort(key=lambda nested: nested.options.map_entry)
        is_marked = message.options.no_standard_descriptor_accessor
        if is_marked and [field.name for field in message.field] == ["key", "value"]:
            message.options.map_entry = True
