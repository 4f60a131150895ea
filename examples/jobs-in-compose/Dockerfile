# One image for the application, its workers and the dashboard. Any base with Debian and Python 3.14 or later will do.
ARG BASE=python:3.15-slim

FROM ${BASE} AS build
# pip needs git if requirements.txt has a git URL.
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends git
RUN python3 -m venv /opt/venv
WORKDIR /src
COPY requirements.txt ./
COPY vendor vendor
RUN /opt/venv/bin/pip install --quiet --no-cache-dir --requirement requirements.txt

FROM ${BASE}
RUN useradd --create-home --uid 10001 shop
COPY --from=build /opt/venv /opt/venv
ENV PATH=/opt/venv/bin:$PATH PYTHONUNBUFFERED=1
WORKDIR /app
# The configuration is part of the image, so a rollback brings back its sinks and schedules too.
COPY relay.toml ./
COPY shop shop
USER 10001
# Not through a shell, which would keep SIGTERM from the relay. The Helm chart replaces only CMD.
ENTRYPOINT ["relay"]
CMD ["run", "--http", "0.0.0.0:8080"]
