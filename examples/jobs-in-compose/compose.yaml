# The passwords come from the file .env. README.md has the command that writes it.

x-shop: &shop
  image: shop:${VERSION:-1}
  pull_policy: never
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  depends_on:
    database: { condition: service_completed_successfully }

services:
  app:
    <<: *shop
    entrypoint: ["python", "-m", "shop.app"]
    environment:
      DATABASE_URL: postgresql://app:${APP_PASSWORD:?}@postgres/shop

  # Jobs have 3 seconds to finish at a stop, and 5 to clean up. For more, set stop_grace_period, and the variable
  # OUTBOX_RELAY_STOP_TIMEOUT to the same duration.
  worker:
    <<: *shop
    environment:
      RELAY_DATABASE_URL: postgresql://worker:${WORKER_PASSWORD:?}@postgres/shop
      DATABASE_URL: postgresql://app:${APP_PASSWORD:?}@postgres/shop
    deploy: { replicas: 2 }
    healthcheck:
      # It fails if the jobs cannot be imported, and so does `docker compose up --wait`.
      test: ["CMD", "python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:8080/readyz')"]
      interval: 5s
      timeout: 5s
      start_period: 20s

  # It can only look, and sees no arguments of jobs.
  dashboard:
    <<: *shop
    command: ["dashboard"]
    environment:
      RELAY_DATABASE_URL: postgresql://viewer:${VIEWER_PASSWORD:?}@postgres/shop
      RELAY_DASHBOARD__ADDRESS: 0.0.0.0:8090
      RELAY_DASHBOARD__USERS__TEAM__PASSWORD: ${DASHBOARD_PASSWORD:?}
    ports: ["127.0.0.1:8090:8090"]
    healthcheck:
      test: ["CMD", "python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:8090/healthz')"]
      interval: 5s
      timeout: 5s
      start_period: 20s

  # The relay's schema, sinks and routes. Of the shop's containers, only this one has the owner's password.
  setup:
    <<: *shop
    build: .
    entrypoint: ["sh", "-c", "relay migrate && relay apply --yes --keep-history"]
    environment:
      RELAY_DATABASE_URL: postgresql://shop:${OWNER_PASSWORD:?}@postgres/shop
      # Without it, a rollback would fail if a sink that only the newer version has still holds jobs.
      OUTBOX_RELAY_APPLY_DRAIN: 5s
    restart: "no"
    depends_on:
      postgres: { condition: service_healthy }

  # Stands for your own migrations.
  database:
    image: postgres:18-alpine
    command: ["psql", "--quiet", "--host=postgres", "--username=shop", "--file=/database.sql"]
    environment:
      PGPASSWORD: ${OWNER_PASSWORD:?}
      APP_PASSWORD: ${APP_PASSWORD:?}
      WORKER_PASSWORD: ${WORKER_PASSWORD:?}
      VIEWER_PASSWORD: ${VIEWER_PASSWORD:?}
    volumes: ["./database.sql:/database.sql:ro"]
    depends_on:
      setup: { condition: service_completed_successfully }

  postgres:
    image: postgres:18-alpine
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${OWNER_PASSWORD:?}
    volumes: ["postgres:/var/lib/postgresql"]
    healthcheck:
      # Over TCP: while the image initialises the database, its server listens on a socket only.
      test: ["CMD", "pg_isready", "-q", "-h", "127.0.0.1", "-U", "shop"]
      interval: 2s
      timeout: 5s
      retries: 30
    restart: unless-stopped

volumes:
  postgres:
