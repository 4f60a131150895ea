"""Storage that differs from S3. Google's and Cloudflare's cannot be run here, so these tests use stand-ins."""

import json
from base64 import b64encode
from contextlib import closing
from hashlib import md5
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from uuid import uuid4

import pytest

from sinks.large_payloads.labels import label_of
from sinks.large_payloads.options import LargePayloads
from sinks.large_payloads.storage import Storage
from sinks.testing import message
from tests.harness.buckets import bucket_settings
from tests.servers.certificates import new_certificates
from tests.servers.webhooks import Raw, run_receiver


def checksums(request):
    return [name for name in request.headers if name.lower().startswith(("content-md5", "x-amz-check", "x-amz-trail"))]


def test_an_upload_over_https_is_the_bare_body_with_one_checksum(tmp_path):
    ca, *tls = new_certificates(tmp_path)
    with (
        run_receiver(tls) as receiver,
        closing(Storage(LargePayloads(**bucket_settings(receiver, verify=ca)), "a", 60)) as storage,
    ):
        storage.put(uuid4(), b"payload")
        storage.try_put()
    upload, probe = receiver.requests[:2]
    assert (upload.body, upload.headers["Content-Encoding"]) == (b"payload", None)
    assert upload.headers["Content-MD5"] == b64encode(md5(b"payload", usedforsecurity=False).digest()).decode()
    assert checksums(upload) == checksums(probe) == ["Content-MD5"]


def test_boto3_s_own_checksum_replaces_ours(receiver):
    options = LargePayloads(**bucket_settings(receiver, config={"request_checksum_calculation": "when_supported"}))
    with closing(Storage(options, "a", 60)) as storage:
        storage.put(uuid4(), b"payload")
        storage.try_put()
    assert [checksums(one) for one in receiver.requests[:2]] == [["x-amz-checksum-crc32"]] * 2


@pytest.mark.parametrize("fault", [None, "names no next page", "keeps old versions", "answers with a web page"])
def test_erase_on_google_s_storage_deletes_all_generations_of_all_pages_or_fails(system, receiver, fault):
    names = [f"main/{uuid4()}/{label_of(message(1, key=key, created_us=1))}/hash" for key in ("ann", "ann", "bob")]
    objects = sorted((name, generation) for name in names for generation in "123")

    def answer(request):
        url = urlsplit(request.target)
        query = dict(parse_qsl(url.query))
        if "prefix" not in query:
            if "generation" in query and fault != "keeps old versions":
                objects.remove((unquote(url.path).removeprefix("/payloads/"), query["generation"]))
            return 204
        after = query.get("marker", ""), query.get("generation-marker", "9")
        rest = [(quote(key, ""), n) for key, n in objects if key.startswith(query["prefix"]) and (key, n) > after]
        text = "".join(f"<Version><Key>{key}</Key><Generation>{n}</Generation></Version>" for key, n in rest[:2])
        text += f"<IsTruncated>{json.dumps(len(rest) > 2)}</IsTruncated>"
        if len(rest) > 2 and fault != "names no next page":
            text += "<NextMarker>{}</NextMarker><NextGenerationMarker>{}</NextGenerationMarker>".format(*rest[1])
        text = f"<ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'>{text}</ListBucketResult>"
        return Raw([b"HTTP/1.0 200 OK\r\n\r\n", b"<html/>" if fault == "answers with a web page" else text.encode()])

    receiver.answer = answer
    system.configure(type="redis-stream", url="redis://127.0.0.1:1", large_payloads=bucket_settings(receiver))
    code, output = system.run("erase", "--key", "ann", "--yes", "--json")
    assert (code, bool(json.loads(output)["objects_left"])) == ((1, True) if fault else (0, False))
    assert fault or objects == [(names[2], generation) for generation in "123"]
