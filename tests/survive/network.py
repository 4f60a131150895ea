"""Hosts in network namespaces of their own, which a test can cut off from each other. It needs root on Linux.

Nothing joins them to the machine's network, and no rule of the machine changes. A namespace has no name, so it ends
with its last process.
"""

from __future__ import annotations

import ctypes
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from tests.servers.base import ServerUnavailable
from tests.servers.debian import debian_root, loaded
from tests.servers.packages import apt_install, run_quietly

CLONE_NEWNET = 0x40000000
OWN = "/proc/thread-self/ns/net"
CLIENTS = "10.77.0.100"
"""The address of the test itself, and of all that it starts outside a host."""

_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result:
        raise ServerUnavailable("network namespaces", "a run as root on Linux", os.strerror(ctypes.get_errno()))


@contextmanager
def _returning() -> Iterator[None]:
    """Bring this thread back to its present namespace at the end of the block."""
    with open(OWN) as before:
        present = os.readlink(OWN)
        try:
            yield
        finally:
            if os.readlink(OWN) != present:
                _check(_libc.setns(before.fileno(), CLONE_NEWNET))


@dataclass(frozen=True)
class Host:
    """One namespace with one address."""

    address: str
    namespace: int
    """Its file descriptor."""
    nft: list[str]

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Let the processes that this thread starts meanwhile run on the host."""
        with _returning():
            _check(_libc.setns(self.namespace, CLONE_NEWNET))
            yield

    def cut_off(self, addresses: Iterable[str]) -> None:
        """Drop all packets from and to these addresses."""
        others = ", ".join(addresses)
        self._rules(f"""table ip cut {{
            chain incoming {{ type filter hook input priority 0; ip saddr {{ {others} }} drop; }}
            chain outgoing {{ type filter hook output priority 0; ip daddr {{ {others} }} drop; }}
        }}""")

    def reconnect(self) -> None:
        self._rules("delete table ip cut")

    def _rules(self, commands: str) -> None:
        with self.entered():
            run_quietly(*self.nft, commands)


@contextmanager
def network(count: int) -> Iterator[list[Host]]:
    """Make hosts on one bridge, and move this thread there as `CLIENTS`. Nothing can be downloaded inside."""
    nft = loaded(debian_root("bookworm", "nftables"), "/usr/sbin/nft")
    if not shutil.which("ip"):
        apt_install("iproute2")
    with ExitStack() as stack:
        stack.enter_context(_returning())
        _check(_libc.unshare(CLONE_NEWNET))
        _ip("link set lo up", "link add hub up type bridge", f"address add {CLIENTS}/24 dev hub")
        hosts = []
        for number in range(1, count + 1):
            with _returning():
                _check(_libc.unshare(CLONE_NEWNET))
                host = Host(f"10.77.0.{number}", os.open(OWN, os.O_RDONLY), nft)
            stack.callback(os.close, host.namespace)
            inside = f"/proc/{os.getpid()}/fd/{host.namespace}"
            _ip(f"link add port{number} up master hub type veth peer name wire netns {inside}")
            with host.entered():
                _ip("link set lo up", "link set wire up", f"address add {host.address}/24 dev wire")
            hosts.append(host)
        yield hosts


def _ip(*commands: str) -> None:
    for command in commands:
        run_quietly("ip", *command.split())
