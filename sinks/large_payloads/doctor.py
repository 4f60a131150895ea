"""The checks of `relay doctor` for the storage of large payloads: the access to the bucket, and its expiry rule."""

import shlex
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

from sinks.doctor import NOT_CHECKED, BuiltInKind, Finding
from sinks.large_payloads.storage import Storage, StorageError

LEAST_DAYS: Final = 14
"""The longest time for which SQS keeps a message. Kafka's default retention is 7 days."""
_ARCHIVES: Final = ("GLACIER", "DEEP_ARCHIVE")
"""The storage classes whose objects cannot be read without a restore."""

_kind: Final = partial(BuiltInKind.on_page, "large-payloads")

UNAVAILABLE: Final = _kind(
    "storage_unavailable",
    "problem",
    "Large messages wait in the outbox, and so do the later messages of their keys.",
    "Create the bucket, allow s3:PutObject and the use of its KMS key, or correct large_payloads.client or .upload.",
    when="Nothing can be stored in the bucket.",
)
NO_EXPIRY: Final = _kind(
    "storage_no_expiry",
    "advice",
    "The relay cannot know when a payload has been consumed, so the objects stay for ever.",
    "Add a lifecycle rule that expires the objects later than the broker deletes its messages.",
    when="No lifecycle rule expires the objects.",
    check="`aws s3api get-bucket-lifecycle-configuration --bucket BUCKET` lists the rules. The rule needs an "
    "`Expiration` in days and no filter by tag. If the bucket keeps versions, the rule also needs "
    "`NoncurrentVersionExpiration`.",
)
EARLY_EXPIRY: Final = _kind(
    "storage_early_expiry",
    "advice",
    "A consumer that lags, or reads a dead-letter queue, may get a reference whose payload is gone.",
    "Keep the objects readable for longer than the broker keeps its messages.",
    when="The objects expire or are archived less than 14 days after their upload.",
    check="Compare the days in the finding with your broker's retention. The doctor does not read that retention. It "
    "uses 14 days because SQS keeps a message for at most that long.",
)


def examine_storage(storage: Storage) -> Iterator[Finding]:
    """Yield the findings about the bucket of one sink."""
    url = f"s3://{storage.bucket}/{storage.folder}"
    try:
        storage.try_put()
    except StorageError as error:
        yield UNAVAILABLE.found(f"nothing can be stored in {url}: {error}")
        return
    command = shlex.join(["aws", "s3api", "get-bucket-lifecycle-configuration", "--bucket", storage.bucket])
    try:
        rules = [rule for rule in storage.lifecycle_rules() if rule.get("Status") == "Enabled"]
        rules = [rule for rule in rules if _applies(rule, storage.folder)]
        expiries = [rule["Expiration"]["Days"] for rule in rules if "Days" in rule.get("Expiration", {})]
        transitions = [transition for rule in rules for transition in rule.get("Transitions", ())]
        archivals = [
            transition["Days"]
            for transition in transitions
            if "Days" in transition and transition.get("StorageClass") in _ARCHIVES
        ]
        if (days := min(expiries + archivals, default=LEAST_DAYS)) < LEAST_DAYS:
            yield EARLY_EXPIRY.found(
                f"the objects in {url} can be read for less than {LEAST_DAYS} days: {days}", command
            )
        if not expiries:
            yield NO_EXPIRY.found(f"no lifecycle rule expires the objects in {url}", command)
        elif not any("NoncurrentVersionExpiration" in rule for rule in rules) and storage.keeps_versions():
            yield NO_EXPIRY.found(
                f"the bucket keeps versions, and no rule expires the noncurrent ones in {url}", command
            )
    except StorageError as error:
        yield NOT_CHECKED.found(
            f"the expiry of {url} needs s3:GetLifecycleConfiguration and GetBucketVersioning ({error})"
        )


def _applies(rule: Mapping[str, Any], folder: str) -> bool:
    """Return whether a lifecycle rule covers the large objects in a folder. These objects have no tags."""
    conditions = rule.get("Filter", {}).get("And") or rule.get("Filter") or rule
    is_narrower = any(conditions.get(name) for name in ("Tag", "Tags", "ObjectSizeLessThan"))
    return folder.startswith(conditions.get("Prefix", "")) and not is_narrower
