# A part of mkdocs.yml. `make reference` generates it from relay/commands/docs_aliases.py.
plugins:
  redirects:
    redirect_maps:
      migrating/verify.md: migrating/cutover.md#verify-that-no-job-was-lost
      operations/docker.md: operations/deploy.md#docker
      operations/gitops.md: operations/kubernetes.md#argo-cd-and-flux
      operations/managed-postgres.md: operations/postgres.md#managed-postgresql
      operations/poolers.md: operations/postgres.md#poolers
      operations/rails.md: operations/deploy.md#rails
      operations/roles.md: operations/postgres.md#group-roles
      operations/runbooks.md: operations/troubleshooting.md#alert-runbooks
      operations/watchdog.md: operations/vacuum.md#watchdog
      start/first-relay.md: operations/monitoring.md
      writing/fastapi-and-flask.md: writing/python.md#fastapi-and-flask
      writing/go.md: writing/other-languages.md#go
      writing/java.md: writing/other-languages.md#java
      writing/typescript.md: writing/other-languages.md#typescript
      kafka.md: sinks/kafka.md
      migrating.md: migrating/overview.md
      migrating/table.md: migrating/libraries/table.md
      python.md: writing/python.md
      sinks.md: sinks/redis.md
      sqs.md: sinks/sqs.md
