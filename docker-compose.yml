# Everything that the relay talks to, and the relay: docker compose up
#
#   docker compose exec postgres psql -U app -c "insert into jobs (job_class, args) values ('SendReceipt', '[42]')"
#   docker compose exec redis redis-cli lrange queue:default 0 -1    # the bridged row, as a Sidekiq job
#   docker compose exec relay relay publish order.created '{"total": 9.90}' --key 42
#   docker compose exec relay relay status
#   docker compose exec dashboard cat /tmp/password    # of the user "team", at http://127.0.0.1:8090
#
# With Prometheus (port 9090) and Grafana (port 3000): docker compose --profile monitoring up

x-relay: &relay
  # Compose names an image after each service. Parallel builds of one shared name can fail.
  build: .
  environment: &environment
    POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-app}
  volumes: ["./docker/relay.toml:/app/relay.toml:ro"]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  # The first step: schema, sinks and routes.
  setup:
    <<: *relay
    command: ["apply", "--setup", "--keep-history", "--yes"]
    environment:
      <<: *environment
      # Without it, the step would fail if relay.toml lacks a sink that still has messages.
      OUTBOX_RELAY_APPLY_DRAIN: 1s
    depends_on:
      postgres: { condition: service_healthy }

  relay:
    <<: *relay
    environment:
      <<: *environment
      # Gives the bridged table its index and its wake trigger.
      OUTBOX_RELAY_SETUP: "true"
    depends_on:
      setup: { condition: service_completed_successfully }
      roles: { condition: service_completed_successfully }
      redis: { condition: service_healthy }
      kafka: { condition: service_healthy }
      sqs: { condition: service_healthy }
    healthcheck:
      # Healthy as long as one of its sinks can deliver.
      test: ["CMD", "healthcheck", "/readyz"]
      interval: 5s
      timeout: 30s
      start_period: 2m
    ports: ["127.0.0.1:8080:8080"]
    stop_grace_period: 15s
    restart: unless-stopped

  # It can only look, and sees no payloads. Each start makes a new password, unless you set DASHBOARD_PASSWORD.
  dashboard:
    <<: *relay
    command:
      - sh
      - -c
      - echo "$${DASHBOARD_PASSWORD:-$$(head -c 18 /dev/urandom | base64)}" > /tmp/password && exec relay dashboard
    environment:
      RELAY_DATABASE_URL: postgresql://dashboard:$${VIEWER_PASSWORD}@postgres/app
      RELAY_DASHBOARD__ADDRESS: 0.0.0.0:8090
      RELAY_DASHBOARD__USERS__TEAM__PASSWORD: $${file:/tmp/password}
      VIEWER_PASSWORD: ${VIEWER_PASSWORD:-viewer}
      DASHBOARD_PASSWORD: ${DASHBOARD_PASSWORD:-}
    tmpfs: [/tmp]
    depends_on:
      roles: { condition: service_completed_successfully }
    healthcheck:
      test: ["CMD", "healthcheck", "/healthz"]
      interval: 5s
      timeout: 30s
      start_period: 2m
    ports: ["127.0.0.1:8090:8090"]
    restart: unless-stopped

  # Creates the dashboard's role, and the table to bridge.
  roles:
    image: postgres:18-alpine
    command: ["psql", "--quiet", "--host=postgres", "--username=app", "--file=/roles.sql", "--file=/jobs.sql"]
    environment:
      PGPASSWORD: ${POSTGRES_PASSWORD:-app}
      VIEWER_PASSWORD: ${VIEWER_PASSWORD:-viewer}
    volumes: ["./docker/roles.sql:/roles.sql:ro", "./docker/jobs.sql:/jobs.sql:ro"]
    depends_on:
      setup: { condition: service_completed_successfully }

  postgres:
    image: postgres:18-alpine
    environment:
      POSTGRES_USER: app
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-app}
    volumes: ["postgres:/var/lib/postgresql"]
    healthcheck:
      # Over TCP: while the image initialises the database, its server listens on a socket only.
      test: ["CMD", "pg_isready", "-q", "-h", "127.0.0.1", "-U", "app"]
      interval: 2s
      timeout: 5s
      retries: 30

  redis:
    image: redis:8-alpine
    command: ["redis-server", "--appendonly", "yes", "--maxmemory-policy", "noeviction"]
    volumes: ["redis:/data"]
    healthcheck:
      # An error is an answer, too: redis-cli ends with 0 while the server still loads its data.
      test: ["CMD-SHELL", "redis-cli ping | grep -q PONG"]
      interval: 2s
      timeout: 5s
      retries: 30

  kafka:
    image: apache/kafka:4.1.0
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_NUM_PARTITIONS: 6
      KAFKA_LOG_DIRS: /var/lib/kafka/data
    volumes: ["kafka:/var/lib/kafka/data"]
    healthcheck:
      test: ["CMD-SHELL", "/opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server localhost:9092 >/dev/null"]
      interval: 10s
      timeout: 20s
      retries: 10

  sqs:
    image: softwaremill/elasticmq-native:1.6.11
    volumes: ["./docker/elasticmq.conf:/opt/elasticmq.conf:ro"]
    healthcheck:
      test: ["CMD-SHELL", "wget -q -O - 'http://localhost:9324/?Action=ListQueues' | grep -q notices"]
      interval: 2s
      timeout: 5s
      retries: 30

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    volumes:
      - ./docker/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./relay/telemetry/monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: grafana/grafana:12.1.0
    profiles: [monitoring]
    environment:
      # Everybody on this machine may look, without a login.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/relay.json
    volumes:
      - ./docker/grafana-datasource.yml:/etc/grafana/provisioning/datasources/relay.yml:ro
      - ./docker/grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/relay.yml:ro
      - ./relay/telemetry/monitoring/grafana.json:/etc/grafana/dashboards/relay.json:ro
    ports: ["127.0.0.1:3000:3000"]
    depends_on: [prometheus]

volumes:
  postgres:
  redis:
  kafka:
