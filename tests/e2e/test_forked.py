"""The forks that stand for the command `relay` in other tests."""

import socket
import sys

import pytest

from tests.servers import forked

COMMAND = [sys.executable, "-m", "relay"]


def test_exit_codes_stay_right_after_a_start_was_interrupted(monkeypatch):
    """A wrong process id gives the exit code of another command, or 0, which would let failures pass."""
    send_fds = socket.send_fds

    def interrupted(*arguments):
        send_fds(*arguments)
        raise TimeoutError

    monkeypatch.setattr(forked, "enabled", True)
    with monkeypatch.context() as patch:
        patch.setattr(socket, "send_fds", interrupted)
        with pytest.raises(TimeoutError):
            forked.run([*COMMAND, "--version"], timeout=100)
    assert forked.run([*COMMAND, "--no-such-option"], timeout=100).returncode == 2
