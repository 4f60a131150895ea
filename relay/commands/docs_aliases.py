"""Other names of the manual's pages and sections. `relay docs` accepts them, and the site redirects them."""

from typing import Final

ALIASES: Final = {
    # Pages that were merged into others.
    "migrating/verify": "migrating/cutover#verify-that-no-job-was-lost",
    "operations/docker": "operations/deploy#docker",
    "operations/gitops": "operations/kubernetes#argo-cd-and-flux",
    "operations/managed-postgres": "operations/postgres#managed-postgresql",
    "operations/poolers": "operations/postgres#poolers",
    "operations/rails": "operations/deploy#rails",
    "operations/roles": "operations/postgres#group-roles",
    "operations/runbooks": "operations/troubleshooting#alert-runbooks",
    "operations/watchdog": "operations/vacuum#watchdog",
    "sinks/consuming": "jobs/brokers",
    "sinks/local": "jobs/workers",
    "sinks/sns": "sinks/sqs#amazon-sns",
    "start/first-relay": "operations/monitoring",
    "start/job-promises": "jobs/promises",
    "start/python-jobs": "jobs/writing",
    "writing/fastapi-and-flask": "writing/python#fastapi-and-flask",
    "writing/go": "writing/other-languages#go",
    "writing/java": "writing/other-languages#java",
    "writing/testing": "jobs/testing",
    "writing/typescript": "writing/other-languages#typescript",
    # Names that once matched exactly one page.
    "django": "writing/django",
    "kafka": "sinks/kafka",
    "migrating": "migrating/overview",
    "migrating/table": "migrating/libraries/table",
    "python": "writing/python",
    "sinks": "index#sinks",
    "sqs": "sinks/sqs",
    # Words that people try during an incident.
    "rollback": "migrating/cutover#undo-the-cut-over-roll-back",
    "undo": "migrating/cutover#undo-the-cut-over-roll-back",
    # Sections whose heading has changed or gone.
    "guides/large-payloads#encryption": "guides/large-payloads#the-bucket",
    "migrating/cutover#find-remaining-clients-of-the-old-table": (
        "migrating/cutover#find-remaining-clients-of-the-native-table"
    ),
    "migrating/cutover#roll-back-a-migration": "migrating/cutover#undo-the-cut-over-roll-back",
    "migrating/libraries/oban#head-start-in-oban": "migrating/libraries/oban#what-changes-after-oban",
    "migrating/libraries/solid_queue#head-start-in-solid-queue": (
        "migrating/libraries/solid_queue#what-changes-after-solid-queue"
    ),
    "migrating/overview#inventory": "migrating/overview#plan-a-migration",
    "migrating/libraries/table#bridge-the-table-permanently": "start/bridge",
    "migrating/overview#privileges-on-the-source-table": "migrating/overview#privileges-on-the-native-table",
    "migrating/overview#throttling-while-legacy-workers-run": "migrating/overview#throttling-while-native-workers-run",
    "migrating/verify#the-ledger": "migrating/cutover#verify-that-no-job-was-lost",
    "operations/deploy#a-relay-cannot-serve-one-of-its-sinks": "operations/troubleshooting#relaysinknotserved",
    "operations/docker#the-docker-image": "operations/deploy#docker",
    "operations/kubernetes#extra-objects": "operations/kubernetes#flux",
    "operations/vacuum#a-publication-is-created-while-relays-run": (
        "operations/vacuum#logical-replication-and-publications"
    ),
    "sinks/bullmq#bullmq-errors-and-permissions": "sinks/bullmq#errors",
    "sinks/http#http-errors": "sinks/http#errors",
    "sinks/local#django-and-logging-in-handlers": "jobs/django",
    "sinks/local#duplicates": "jobs/failures#duplicates",
    "sinks/local#errors": "jobs/failures",
    "sinks/local#stopping-a-job": "jobs/stopping",
    "sinks/redis#redis-errors": "sinks/redis#errors",
    "sinks/redis-streams#changing-the-stream-on-a-cluster": "sinks/redis-streams#redis-cluster",
    "sinks/redis-streams#messages-that-the-sink-refuses": "sinks/redis-streams#duplicates-permissions-and-errors",
    "sinks/schema-registry#keys-of-schema_registry": "reference/configuration#schema_registry",
    "sinks/sqs#fifo-ordering-and-throughput": "sinks/sqs#duplicates-and-order",
    "sinks/sqs#iam-permissions": "sinks/sqs#permissions",
    "sinks/sqs#sqs-message-format": "sinks/sqs#what-arrives",
    "writing/celery#3-configure-the-relay": "writing/celery#quick-start",
    "writing/fastapi-and-flask#flask": "writing/python#fastapi-and-flask",
}
"""Maps each alias to the current `PAGE` or `PAGE#ANCHOR`. A section that keeps its heading needs no entry."""
