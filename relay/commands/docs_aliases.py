"""The former names of the manual's pages and sections. `relay docs` accepts them, and the site redirects them."""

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
    "start/first-relay": "operations/monitoring",
    "writing/fastapi-and-flask": "writing/python#fastapi-and-flask",
    "writing/go": "writing/other-languages#go",
    "writing/java": "writing/other-languages#java",
    "writing/typescript": "writing/other-languages#typescript",
    # Names that once matched exactly one page.
    "kafka": "sinks/kafka",
    "migrating": "migrating/overview",
    "migrating/table": "migrating/libraries/table",
    "python": "writing/python",
    "sinks": "sinks/redis",
    "sqs": "sinks/sqs",
    # Sections whose heading has changed or gone.
}
"""Today's `PAGE` or `PAGE#ANCHOR`, by the former one. A section that moves with its heading needs no entry."""
