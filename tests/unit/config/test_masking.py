"""No secret in what a person may see."""

from __future__ import annotations

import pytest

from relay.config.masking import MASK, mask_url, mask_value, mask_wrong, secret_name


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("postgresql://relay:s3cret@db/app", "postgresql://relay:***@db/app"),
        ("redis://:s3cret@redis:6379/0", "redis://:***@redis:6379/0"),
        ("postgresql://relay:s3@cr/et s3?c#ret@db/app", "postgresql://relay:***@db/app"),
        (
            "postgresql://db/app?sslmode=require&password=s3cret&user=u",
            "postgresql://db/app?sslmode=require&password=***&user=u",
        ),
        ("host=db password=s3cr&et dbname=app", "host=db password=*** dbname=app"),
        (r"host=db password = 's3 cr\'et' dbname=app", "host=db password = *** dbname=app"),
        (r"host=db password=s3\ cret dbname=app", "host=db password=*** dbname=app"),
        ("host=db sslpassword=s3cret", "host=db sslpassword=***"),
        ('username="u" password="s3 cret";', 'username="u" password=***;'),
        ("cannot reach redis://u:s3cret@redis: refused", "cannot reach redis://u:***@redis: refused"),
        ("postgres//bob:s3cret@x", "postgres//bob:***@x"),
        ("postgres:/bob:s3cret@x", "postgres:***@x"),
        ("redis//:s3cret@h", "redis//:***@h"),
        ("password:s3cret", "password:***"),
        ("redis://s3cret@redis:6379/0", "redis://***@redis:6379/0"),
        ("at Valkey+sentinel://s3/c:r@et@a:1,b:2/main", "at Valkey+sentinel://***@a:1,b:2/main"),
        ("nats://s3cret@a:4222,nats://s3cret@b:4222", "nats://***@b:4222"),
        ("nats:///s3cret@a:4222", "nats://***@a:4222"),
        ("redis:///s3cret@redis", "redis://***@redis"),
        ("git+https://s3cret@example.com/relay@1e2a", "git+https://***@example.com/relay@1e2a"),
        ("git+ssh://git@example.com/relay@1e2a", "git+ssh://git@example.com/relay@1e2a"),
        ("amqp://me@example.com:s3cret@rabbit", "amqp://***@rabbit"),
        ("GET https://s3@cret@example.com/a failed", "GET https://***@example.com/a failed"),
        ("postgresql://me@server:s3cret@db/app", "postgresql://me@server:***@db/app"),
        ("postgresql+psycopg://relay@db/app", "postgresql+psycopg://relay@db/app"),
        ("unix:///run/redis@jobs.sock", "unix:///run/redis@jobs.sock"),
        ("postgresql://relay@db:5433/app", "postgresql://relay@db:5433/app"),
        ("redis://redis:6379/0", "redis://redis:6379/0"),
        ("shop.jobs:send_receipt", "shop.jobs:send_receipt"),
        ("a=b", "a=b"),
    ],
)
def test_passwords_in_text(text: str, masked: str) -> None:
    assert mask_url(text) == masked


@pytest.mark.parametrize(
    "name", ["password", "DB_PASS", "sasl.password", "aws_secret_access_key", "ssl.key.pem", "api_token", "credentials"]
)
def test_names_of_secrets(name: str) -> None:
    assert secret_name(name)
    assert mask_value(["client", name], "s3cret") == "***"


@pytest.mark.parametrize("name", ["bootstrap.servers", "url", "queue", "socket_timeout", "linger.ms", "key_converter"])
def test_other_names(name: str) -> None:
    assert not secret_name(name)


def test_values_at_any_depth() -> None:
    client = {
        "a": {"password": "x", "n": 5},
        "urls": ["redis://:x@h", {"token": 7}],
        "secret": {"of": ["x"]},
        "key": True,
    }
    assert mask_value(["client"], client) == {
        "a": {"password": "***", "n": 5},
        "urls": ["redis://:***@h", {"token": "***"}],
        "secret": {"of": ["***"]},
        "key": True,
    }


@pytest.mark.parametrize("url", ["s3cret@redis:6379", "redis//s3cret@redis", "redis:/s3cret@redis"])
def test_a_mistyped_url_with_only_a_password(url):
    assert "s3cret" not in mask_wrong(["sinks", "a", "url"], url)


def test_wrong_options_of_a_client_may_be_mistyped_secrets() -> None:
    """Names, switches and files are shown: they tell what is wrong."""
    wrong = {
        "pasword": "hunter2",
        "pasw": 12345,
        "keepalive": True,
        "ssl.ca.location": "/etc/ca.pem",
        "nested": {"pwrd": "hunter2"},
    }
    shown = mask_wrong(["sinks", "a", "client"], wrong)
    assert shown == {
        "pasword": MASK,
        "pasw": MASK,
        "keepalive": True,
        "ssl.ca.location": "/etc/ca.pem",
        "nested": {"pwrd": MASK},
    }
    assert mask_wrong(["sinks", "a", "client", "pasword"], "hunter2") == MASK


@pytest.mark.parametrize(
    ("key", "value", "masked"),
    [
        ("url", "https://hooks.example.com/services/T1/s3cret", "https://hooks.example.com/***"),
        ("url", " HTTP://[::1]:8080?code=s3cret", " HTTP://[::1]:8080?***"),
        ("url", "https://me:s3/cret@example.com/s3cret", "https://me:***@example.com/***"),
        ("url", "https://s3cret@example.com/", "https://***@example.com/"),
        ("url", "https://example.com/a@s3cret/s3cret", "https://example.com/***"),
        ("url", "htps://example.com/s3cret", "htps://example.com/***"),
        ("url", "hooks.example.com/s3cret", "hooks.example.com/***"),
        ("endpoints.acme.url", "https:/example.com/s3cret", "https:/example.com/***"),
        ("endpoint", "https://example.com/s3cret", "https://example.com/***"),
        ("url", "redis://redis.example.com:6379/0", "redis://redis.example.com:6379/0"),
        ("queue", "https://sqs.example.com/1/jobs", "https://sqs.example.com/1/jobs"),
    ],
)
def test_the_path_and_query_of_a_webhook_are_masked(key, value, masked):
    assert mask_value(key.split("."), value) == mask_wrong(key.split("."), value) == masked
