"""Each Rails version as a fixture, with the servers that it needs."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import pytest

from tests.rails.quick_start import Step, Terminal
from tests.servers.postgres import new_database
from tests.servers.rails import POSTGRES_VERSIONS, SUITES, Ruby, ruby_of
from tests.servers.redis import run_redis


@pytest.fixture(scope="module", params=SUITES)
def ruby(request) -> Iterator[Ruby]:
    with ruby_of(request.param) as shell:
        yield shell


@pytest.fixture
def sidekiq_redis() -> Iterator[str]:
    """URL of a Redis that is new enough for Sidekiq 8."""
    with run_redis("redis:7.0") as server:
        yield server.url


@pytest.fixture
def gem(ruby, sidekiq_redis, postgres_server, relay_template) -> Iterator[Ruby]:
    """A shell in the gem's folder, with the servers of its test application."""
    server = postgres_server(POSTGRES_VERSIONS[ruby.suite])
    with (
        new_database(server, relay_template(server)) as primary,
        new_database(server, relay_template(server)) as billing,
        new_database(server) as legacy,
    ):
        urls = {"PRIMARY_URL": primary, "BILLING_URL": billing, "LEGACY_URL": legacy, "REDIS_URL": sidekiq_redis}
        yield ruby.at("repository/clients/ruby", RUBYLIB="lib", **urls)


@pytest.fixture(scope="module")
def blog_files(ruby) -> Ruby:
    """An application on SQLite, with the files of blog/. Its Gemfile has our gem, and not the gem pg."""
    terminal = Terminal(ruby.at(REDIS_URL="redis://127.0.0.1:1"), database_url="")
    gems = f'gem "sidekiq"\ngem "outbox_relay", path: "{ruby.env["HOME"]}/repository/clients/ruby"\n'
    gems += 'gem "rspec-rails"\ngem "minitest", "< 6"\n'  # The parallel workers of Rails 7.2 fail with Minitest 6.
    for step in (Step("rails new blog --skip-bundle"), Step("cd blog"), Step(gems, path="Gemfile")):
        terminal.take(step)
    shutil.copytree(Path(__file__).with_name("blog"), terminal.shell.folder, dirs_exist_ok=True)
    terminal.shell("bundle install && bin/rails db:schema:load")
    return terminal.shell


@pytest.fixture
def blog(blog_files, sidekiq_redis) -> Ruby:
    """A shell in a copy of that application."""
    name = f"blog-{uuid4().hex[:8]}"
    shutil.copytree(blog_files.folder, blog_files.folder.with_name(name))
    return blog_files.at(f"../{name}", REDIS_URL=sidekiq_redis)
