"""Apache Avro's Java library and protobuf-java in one JVM, as judges of what the encoders accept and write."""

import base64
import json
import subprocess
from contextlib import contextmanager
from pathlib import Path

from tests.servers.packages import CHEAP_JAVA, java_program, maven_jars

JARS = ("org.apache.avro:avro:1.12.1", "com.google.protobuf:protobuf-java-util:4.33.0")


@contextmanager
def run_java_formats():
    """Yields a function that asks one question by its keywords, and returns the answer.

    - `schema`, with `json` in Avro's JSON encoding or a `record` in the wire format. The answer has the value of each
      in that encoding, as `meant` and `read`, and the record with its logical types as `shown`.
    - `files`, a `FileDescriptorSet`. Its last file is the schema of the following questions.
    - `type` and `json`, with a Protobuf `record`. The answer has `meant`, `read`, and whether they are the `same`.

    In place of a part that Java refuses, the answer has its exception, as in `meant_error`.
    """
    jars = maven_jars(*JARS)
    argv = [java_program(), *CHEAP_JAVA, "-cp", f"{jars}/*", Path(__file__).with_name("JavaFormats.java")]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as java:

        def ask(**question):
            given = {name: value for name, value in question.items() if value is not None}
            print(json.dumps(given, default=lambda data: base64.b64encode(data).decode()), file=java.stdin, flush=True)
            return json.loads(java.stdout.readline())

        yield ask
