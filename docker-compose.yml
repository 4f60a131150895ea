# Everything that the relay talks to, and the relay: docker compose up
#
#   docker compose exec relay relay publish order.created '{"total": 9.90}' --key 42
#   docker compose exec relay relay status
#
# With Prometheus (port 9090) and Grafana (port 3000): docker compose --profile monitoring up

x-relay: &relay
  build: .
  image: outbox-relay
  environment:
    POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-app}
  volumes: ["./docker/relay.toml:/app/relay.toml:ro"]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  # The first step: schema, sinks and routes.
  setup:
    <<: *relay
    command: ["sh", "-c", "relay migrate && relay apply --keep-history --yes"]
    depends_on:
      postgres: { condition: service_healthy }

  relay:
    <<: *relay
    depends_on:
      setup: { condition: service_completed_successfully }
      redis: { condition: service_healthy }
      kafka: { condition: service_healthy }
      sqs: { condition: service_healthy }
    healthcheck:
      # Healthy as long as one of its sinks can deliver.
      test: ["CMD", "healthcheck", "/readyz"]
      interval: 5s
      timeout: 5s
      start_period: 10s
    ports: ["127.0.0.1:8080:8080"]
    stop_grace_period: 15s
    restart: unless-stopped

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
