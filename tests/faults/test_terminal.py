"""SIGHUP to a relay that runs on a terminal: from an operator, and from the terminal's end."""

import json
import os
import pty
import signal
import subprocess
import sys

import pytest

from tests.servers.base import wait_until

ON_A_TERMINAL = "import fcntl, termios; fcntl.ioctl(0, termios.TIOCSCTTY); from relay.__main__ import main; main()"


@pytest.mark.parametrize("log_on_terminal", [False, True])
def test_sighup_reloads_and_a_closed_terminal_stops_gracefully(outbox, tmp_path, log_on_terminal):
    outbox.configure()
    outbox.broker.script(hang=True)
    ids = outbox.insert(3)
    master, terminal = pty.openpty()
    log = tmp_path / "log"
    with log.open("w") as file:
        output = terminal if log_on_terminal else file
        streams = {"stdin": terminal, "stdout": output, "stderr": output}
        argv = [sys.executable, "-c", ON_A_TERMINAL, "run"]
        relay = subprocess.Popen(
            argv, env={**os.environ, **outbox.environment}, cwd=outbox.folder, start_new_session=True, **streams
        )

    def has_logged(code):
        return log_on_terminal or code in [json.loads(line)["code"] for line in log.read_text().split("\n")[:-1]]

    try:
        os.close(terminal)
        wait_until(outbox.broker.calls, timeout=60)
        if not log_on_terminal:
            relay.send_signal(signal.SIGHUP)
            wait_until(lambda: has_logged("config_reloaded"))
        os.close(master)
        wait_until(lambda: has_logged("relay_draining"))
        outbox.broker.script()
        assert relay.wait(30) == 0
    finally:
        relay.kill()
        relay.wait()
    assert outbox.broker.copies() == dict.fromkeys(ids, 1)
    assert outbox.count("true") == 0
