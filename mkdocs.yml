# The configuration of Zensical. `make docs` builds the site in build/site; `.venv/bin/python -m zensical serve` previews it.
# Zensical succeeds Material for MkDocs, whose support ends in May 2027. Its strict build does not notice a link that leads out of docs/,
# or a page that the navigation lacks, so tests/unit/test_docs.py checks those.
site_name: Outbox Relay
site_dir: build/site
strict: true
use_directory_urls: false

theme:
  font: false
  features: [content.code.copy, navigation.footer, search.highlight]

plugins:
  search:
    # Also split at punctuation, so that a part of `relay.outbox` or `dead-letter` matches.
    separator: '[\s\-,:;!=\[\]()"/]+|\.(?!\d)'

markdown_extensions:
  - release.command_reference:CommandReference
  - pymdownx.superfences
  - toc:
      permalink: true
      # The same anchors as on GitHub and in `relay docs`.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

validation:
  invalid_links: true
  invalid_link_anchors: true

nav:
  - Home: index.md
  - Getting started:
      - Installation: start/install.md
      - Bridge a table: start/bridge.md
      - Concepts: start/concepts.md
      - Examples: start/examples.md
      - An existing application: start/existing-application.md
      - Guarantees: start/guarantees.md
      - Alternatives: start/alternatives.md
  - Python jobs:
      - Writing jobs: jobs/writing.md
      - Django: jobs/django.md
      - FastAPI: jobs/fastapi.md
      - Testing: jobs/testing.md
      - Workers: jobs/workers.md
      - Failures: jobs/failures.md
      - Stopping: jobs/stopping.md
      - Jobs from a broker: jobs/brokers.md
      - Job guarantees: jobs/promises.md
  - Writing messages:
      - SQL: writing/sql.md
      - Python: writing/python.md
      - Celery: writing/celery.md
      - Django: writing/django.md
      - Rails and Sidekiq: writing/rails.md
      - Other languages: writing/other-languages.md
      - Scheduling and deduplication: writing/scheduling.md
      - Which tasks are protected: writing/send-report.md
  - Sinks:
      - Redis: sinks/redis.md
      - Redis Streams: sinks/redis-streams.md
      - Sidekiq: sinks/sidekiq.md
      - Celery: sinks/celery.md
      - BullMQ: sinks/bullmq.md
      - Job names: sinks/names.md
      - Kafka: sinks/kafka.md
      - Schema Registry: sinks/schema-registry.md
      - RabbitMQ: sinks/rabbitmq.md
      - NATS JetStream: sinks/nats.md
      - Amazon SQS and SNS: sinks/sqs.md
      - HTTP and webhooks: sinks/http.md
      - Message formats: sinks/envelopes.md
      - Custom sinks: sinks/custom-sinks.md
  - Guides:
      - Routing: guides/routing.md
      - Schedules (cron): guides/schedules.md
      - Ordering: guides/ordering.md
      - Rate limits: guides/rate-limits.md
      - Priority and fairness: guides/priority-and-fairness.md
      - Pending messages: guides/pending-messages.md
      - Retries and dead messages: guides/dead-messages.md
      - History and replay: guides/history-and-replay.md
      - Large payloads: guides/large-payloads.md
      - Erase messages: guides/erase.md
      - Idempotent consumers: guides/idempotent-consumers.md
      - The capture trigger: guides/capture-trigger.md
      - Compare the records: guides/compare.md
      - Replace Debezium: guides/debezium.md
      - Take over from Eventuate Tram or Watermill: guides/outbox-recipes.md
  - Operations:
      - Production: operations/deploy.md
      - Kubernetes: operations/kubernetes.md
      - PostgreSQL: operations/postgres.md
      - Managed Kafka and Redis: operations/managed-brokers.md
      - Security: operations/security.md
      - Monitoring: operations/monitoring.md
      - Dashboard: operations/dashboard.md
      - Troubleshooting and runbooks: operations/troubleshooting.md
      - Tuning: operations/tuning.md
      - Scaling out: operations/scaling.md
      - Services that share a database: operations/services.md
      - Vacuum and watchdog: operations/vacuum.md
      - Upgrades: operations/upgrading.md
      - Backup and restore: operations/backup-restore.md
  - Migrating:
      - Migrate off a table queue: migrating/tutorial.md
      - Cut-over and rollback: migrating/cutover.md
      - Ramp: migrating/ramp.md
      - Libraries:
          - Delayed Job: migrating/libraries/delayed_job.md
          - GoodJob: migrating/libraries/good_job.md
          - Que: migrating/libraries/que.md
          - Queue Classic: migrating/libraries/queue_classic.md
          - Solid Queue: migrating/libraries/solid_queue.md
          - BullMQ: migrating/libraries/bullmq.md
          - Celery: migrating/libraries/celery.md
          - django-tasks-db: migrating/libraries/django_tasks_db.md
          - Graphile Worker: migrating/libraries/graphile_worker.md
          - Oban: migrating/libraries/oban.md
          - pg-boss: migrating/libraries/pgboss.md
          - PGMQ: migrating/libraries/pgmq.md
          - PgQueuer: migrating/libraries/pgqueuer.md
          - Procrastinate: migrating/libraries/procrastinate.md
          - River: migrating/libraries/river.md
  - Reference:
      - Commands: reference/cli.md
      - Configuration: reference/configuration.md
      - Table settings: reference/table.md
      - Python API: reference/python.md
      - Input formats and limits: reference/input.md
      - Metrics: reference/metrics.md
      - Log events: reference/log-events.md
      - Doctor: reference/doctor/index.md
      - Doctor findings:
          - General: reference/doctor/general.md
          - Vacuum: reference/doctor/vacuum.md
          - Server: reference/doctor/server.md
          - Schema: reference/doctor/schema.md
          - Messages: reference/doctor/messages.md
          - Redis: reference/doctor/redis.md
          - Kafka: reference/doctor/kafka.md
          - RabbitMQ: reference/doctor/rabbitmq.md
          - NATS: reference/doctor/nats.md
          - SQS: reference/doctor/sqs.md
          - SNS: reference/doctor/sns.md
          - Large payloads: reference/doctor/large-payloads.md
          - HTTP: reference/doctor/http.md
      - Benchmarks: reference/benchmarks.md
  - Internals:
      - Architecture: internals/architecture.md
      - Design decisions: internals/decisions.md
      - Code tour: internals/code-tour.md
      - Coding conventions: internals/conventions.md
      - Checklists: internals/checklists.md
      - The test suite: internals/test-suite.md
      - Making a release: internals/releasing.md
