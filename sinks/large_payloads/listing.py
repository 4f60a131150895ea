"""The versions of the objects under a prefix, in the dialects of S3-compatible storage.

Google Cloud Storage answers S3's request with its own XML elements, which boto3 drops. Google has a header that selects
S3's format, but reportedly rejects it in a request with an Amazon signature. So the hooks here read Google's elements
and send Google's parameters.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlencode
from xml.etree import ElementTree

from botocore.exceptions import ClientError

_QUERY: Final = "GoogleQuery"
"""An extra argument for boto3 calls. The hooks remove it, and add its items to the URL's query string."""


class StoredObject(NamedTuple):
    """One version of an object."""

    key: str
    version: str | None
    generation: str | None = None
    """Google's number of the version."""
    is_marker: bool = False
    """True for a delete marker. It has no content, but keeps the object's name."""

    def arguments(self) -> dict[str, Any]:
        """Return the arguments of `delete_object` that name this version."""
        if self.version:
            return {"Key": self.key, "VersionId": self.version}
        return {"Key": self.key, _QUERY: self.generation and {"generation": self.generation}}


def add_hooks(s3: Any) -> None:
    """Prepare a boto3 client for `versions` and `StoredObject.arguments`."""
    s3.meta.events.register("provide-client-params.s3", _take_query)
    s3.meta.events.register("before-call.s3", _add_query)
    s3.meta.events.register("after-call.s3.ListObjectVersions", _read_generations)


def versions(s3: Any, bucket: str, prefix: str) -> Iterator[StoredObject]:
    """Yield all versions and delete markers. Raises boto3's errors, and `ValueError` if the listing is cut short."""
    try:
        for page in _pages(s3.list_object_versions, bucket, prefix):
            for entry in page.get("Versions", ()):
                yield StoredObject(entry["Key"], entry.get("VersionId"), entry.get("Generation"))
            for entry in page.get("DeleteMarkers", ()):
                yield StoredObject(entry["Key"], entry.get("VersionId"), is_marker=True)
    except ClientError as error:
        if error.response.get("Error", {}).get("Code") != "NotImplemented":  # Some storage has no versions.
            raise
        for page in _pages(s3.list_objects_v2, bucket, prefix):
            yield from (StoredObject(entry["Key"], None) for entry in page.get("Contents", ()))


def _pages(call: Any, bucket: str, prefix: str) -> Iterator[Mapping[str, Any]]:
    """Yield the pages of a listing. boto3's paginator ends silently at a page that does not name the next."""
    cursor: dict[str, Any] = {}
    while True:
        yield (page := call(Bucket=bucket, Prefix=prefix, **cursor))
        if not page.get("IsTruncated"):
            return
        names = ("KeyMarker", "VersionIdMarker", "ContinuationToken", _QUERY)
        previous_cursor, cursor = cursor, {name: page[f"Next{name}"] for name in names if page.get(f"Next{name}")}
        if cursor in ({}, previous_cursor):
            raise ValueError("the listing is cut short, and names no next page")


def _take_query(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    context[_QUERY] = params.pop(_QUERY, None)


def _add_query(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    if query := context.get(_QUERY):
        params["url"] += ("&" if "?" in params["url"] else "?") + urlencode(query)


def _read_generations(http_response: Any, parsed: dict[str, Any], **_: Any) -> None:
    if "Error" in parsed or b"ListVersionsResult" in http_response.content[:200]:
        return
    if b"ListBucketResult" not in http_response.content[:200]:
        raise ValueError("the response is no listing: check the endpoint and the proxy")
    root = ElementTree.fromstring(http_response.content)  # noqa: S314 - boto3 has parsed it in the same way
    # A storage that ignores the request for versions answers with Contents.
    parsed["Versions"] = [
        {
            "Key": unquote(element.findtext("{*}Key", "")),
            "VersionId": element.findtext("{*}VersionId"),
            "Generation": element.findtext("{*}Generation"),
        }
        for element in (*root.iterfind("{*}Version"), *root.iterfind("{*}Contents"))
    ]
    markers = {"marker": root.findtext("{*}NextMarker"), "generation-marker": root.findtext("{*}NextGenerationMarker")}
    parsed[f"Next{_QUERY}"] = {name: unquote(value) for name, value in markers.items() if value}
