"""A client certificate that is renewed while the relay runs."""

import re
import shutil
import tomllib
from pathlib import Path

import pytest

from tests.harness.consuming import Broker, Shop, numbered
from tests.servers.base import wait_until
from tests.servers.certificates import new_certificates
from tests.servers.kafka import new_cluster

pytestmark = [pytest.mark.system, pytest.mark.timeout(300)]


def test_a_consumer_reads_the_new_files_as_the_sending_sink_does(outbox, tmp_path):
    (tmp_path / "other").mkdir()
    # As on Heroku, the certificate does not name the broker's host. The manual has the setting for that.
    page = (Path(__file__).parents[3] / "docs/sinks/kafka.md").read_text()
    for_heroku = tomllib.loads(re.search("Heroku.*?`(.+?)`", page)[1])
    valid, refused = new_certificates(tmp_path, "DNS:other.invalid"), new_certificates(tmp_path / "other")
    (tmp_path / "broker.pem").write_text(Path(valid.key_file).read_text() + Path(valid.cert_file).read_text())
    settings = {
        "listener.security.protocol.map": "PROXIED:SSL,CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,"
        "SASL_PLAINTEXT:SASL_PLAINTEXT",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(tmp_path / "broker.pem"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": valid.ca_file,
        "ssl.client.auth": "required",
        "super.users": "User:ANONYMOUS;User:CN=relay",
    }
    tls = {
        "ssl.ca.location": valid.ca_file,
        "ssl.certificate.location": refused.cert_file,
        "ssl.key.location": refused.key_file,
    }
    with new_cluster(**settings) as kafka:
        # The scheme alone turns on TLS, for the producer and for the consumer.
        address = {"bootstrap.servers": f"kafka+ssl://{kafka.proxied_client['bootstrap.servers']}"}
        sink = {"type": "kafka", "topic": kafka.new_topic(), "client": address | tls | for_heroku}
        shop = Shop(outbox, Broker("kafka", sink, None), short_lease=True)
        shop.write(*numbered(3))
        with outbox.relay() as relay:
            wait_until(lambda: relay.events("source_unavailable") and relay.events("sink_unavailable"), timeout=90)
            shutil.copy(valid.cert_file, refused.cert_file)
            shutil.copy(valid.key_file, refused.key_file)
            wait_until(lambda: len(shop.notes()) >= 3, timeout=120)
