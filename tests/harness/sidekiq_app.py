"""The gem's sample application: its Sidekiq command, its scenarios, and the jobs that ran."""

import json

import psycopg

SIDEKIQ = "sidekiq -r ./test/app/application.rb -C test/app/config/sidekiq.yml"


def enqueue(gem, scenario, way="outbox"):
    """The jids of a scenario of enqueue.rb."""
    return json.loads(gem(f"ruby test/app/enqueue.rb {scenario} {way}").splitlines()[-1])


def runs(gem):
    with psycopg.connect(gem.env["PRIMARY_URL"]) as connection:
        return connection.execute("select name, facts from runs order by id").fetchall()
