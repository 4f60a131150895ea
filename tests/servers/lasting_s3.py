"""moto's S3 with one bucket whose objects outlast a restart. Run it as a module, with a port and a folder.

An object is in a file before its upload is confirmed. It is loaded when a client asks for it.
"""

import logging
import sys
from pathlib import Path
from uuid import uuid4

from tests.servers.base import LOCALHOST

BUCKET = "payloads"


def serve(port, folder):
    from moto.core import DEFAULT_ACCOUNT_ID
    from moto.s3.models import S3Backend, s3_backends
    from moto.server import DomainDispatcherApplication, create_backend_app
    from werkzeug.serving import make_server

    put, get = S3Backend.put_object, S3Backend.get_object

    def put_and_keep(backend, bucket, key, value, *arguments, **keywords):
        file = Path(folder, key)
        file.parent.mkdir(parents=True, exist_ok=True)
        part = file.with_name(f"{uuid4()}.part")
        part.write_bytes(value)
        part.rename(file)
        return put(backend, bucket, key, value, *arguments, **keywords)

    def load_and_get(backend, bucket, key, *arguments, **keywords):
        if get(backend, bucket, key) is None and Path(folder, key).is_file():
            put(backend, bucket, key, Path(folder, key).read_bytes())
        return get(backend, bucket, key, *arguments, **keywords)

    S3Backend.put_object, S3Backend.get_object = put_and_keep, load_and_get
    s3_backends[DEFAULT_ACCOUNT_ID]["aws"].create_bucket(BUCKET, "us-east-1")
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    make_server(LOCALHOST, int(port), DomainDispatcherApplication(create_backend_app), threaded=True).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])
