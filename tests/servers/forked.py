"""The command `relay` as a fork of a process that has imported it, which saves most of the CPU time of its start.

The result is an ordinary child of the test: it has its own id, signals, environment, streams and exit code. Its imports
are done already, so the long tier's part `commands` starts each command anew (`--real-processes`). Linux only.
"""

import atexit
import contextlib
import ctypes
import gc
import inspect
import json
import os
import pkgutil
import socket
import subprocess
import sys
import threading
from importlib import import_module
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
READ_AT_START = ("PYTHON", "LD_", "LANG", "LC_", "TZ", "COVERAGE_")
"""Variables that the interpreter reads only once."""
NOT_IMPORTED = ("redis.bullmq", "testing", "demo", "__main__", "spans", "child", "relay.django", "relay.celery")
PR_SET_CHILD_SUBREAPER = 36

enabled = False
_lock = threading.Lock()
_servers = {}
"""By interpreter, the process that its forks come from, and the socket to it."""
pythons = {sys.executable}
"""The interpreters whose `relay` may be forked."""


def popen(argv, **options):
    """As `subprocess.Popen`; a fork if the command is `relay`, and nothing asks for a new interpreter."""
    argv = [os.fspath(part) for part in argv]
    # A fork would be in the network namespace of the process that it comes from, and not in the caller's.
    may_fork = enabled and _network() == _NETWORK_AT_START
    if may_fork and _is_plain(options.get("env") or os.environ) and not options.get("user"):
        for python in pythons:
            for prefix in ([python, "-m", "relay"], [str(Path(python).with_name("relay"))]):
                if argv[: len(prefix)] == prefix:
                    return _Forked([python, *argv[len(prefix) :]], **options)
    return subprocess.Popen(argv, **options)


def run(argv, *, input="", timeout, **options):
    """As `subprocess.run` with text and captured output, however the command ends."""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with popen(argv, text=True, **pipes, **options) as process:
        try:
            stdout, stderr = process.communicate(input, timeout=timeout)
        finally:
            process.kill()
    return subprocess.CompletedProcess(argv, process.returncode, stdout, stderr)


def stop():
    """End the processes that the forks come from."""
    for process, channel in _servers.values():
        channel.close()
        process.wait()


def _is_plain(environment):
    """Whether a fork can have this environment. It can add folders to its path, unless they replace our modules."""
    folders = [Path(folder) for folder in _added_path(environment) if Path(folder) != ROOT]
    replaces = any((folder / name).exists() for folder in folders for name in ("relay", "sinks", "sitecustomize.py"))
    return not replaces and _read_at_start(environment) | {"PYTHONPATH": ""} == _AT_START | {"PYTHONPATH": ""}


def _added_path(environment):
    before = _AT_START.get("PYTHONPATH", "").split(os.pathsep)
    return [folder for folder in environment.get("PYTHONPATH", "").split(os.pathsep) if folder and folder not in before]


def _read_at_start(environment):
    return {name: value for name, value in environment.items() if name.startswith(READ_AT_START)}


def _network():
    """The calling thread's network namespace; None on a system without namespaces."""
    link = Path("/proc/thread-self/ns/net")
    return link.readlink() if link.is_symlink() else None


_AT_START = _read_at_start(os.environ)
_NETWORK_AT_START = _network()


class _Forked(subprocess.Popen):
    """Only the start differs. `Popen` has no public way to replace it."""

    def _execute_child(self, *arguments):
        given = inspect.signature(super()._execute_child).bind(*arguments).arguments
        ends = [given[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")]
        streams = [own if end == -1 else end for own, end in enumerate((ends[0], ends[3], ends[5]))]
        request = {
            "arguments": given["args"][1:],
            "cwd": os.fspath(given["cwd"] or os.getcwd()),
            "env": dict(given["env"] or os.environ),
            "session": given["start_new_session"],
        }
        try:
            self.pid = _fork(given["args"][0], request, streams)
            self._child_created = True
        finally:
            self._close_pipe_fds(*ends)


def _fork(python, request, streams):
    with _lock:
        if python not in _servers:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with theirs:
                argv = [python, "-P", __file__, str(theirs.fileno())]
                others = {name: value for name, value in os.environ.items() if not name.startswith(READ_AT_START)}
                _servers[python] = subprocess.Popen(argv, pass_fds=[theirs.fileno()], env=others | _AT_START), ours
        process, channel = _servers[python]
        # The fork's parent ends at once, and this process inherits it. At other times it must inherit no orphans.
        prctl = ctypes.CDLL(None).prctl
        prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            socket.send_fds(channel, [json.dumps(request).encode()], streams)
            return int(channel.recv(100))
        except BaseException:
            # After a test's timeout, the late answer would be taken for the process id of the next fork.
            del _servers[python]
            channel.close()
            process.kill()
            process.wait()
            raise
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def _serve(channel):
    """Answer requests until the tests end. In a fork it returns that fork's arguments."""
    gc.disable()  # Imports create many objects and little garbage.
    for package in map(import_module, ("relay", "sinks")):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not any(part in module.name for part in NOT_IMPORTED):
                with contextlib.suppress(ModuleNotFoundError):  # An earlier release is installed without some extras.
                    import_module(module.name)
    if Path(sys.modules["relay"].__file__).resolve().parents[1] == ROOT:  # An earlier release has other caches.
        _fill_caches()
    gc.freeze()
    gc.enable()
    while True:
        text, streams, _, _ = socket.recv_fds(channel, 1 << 20, 3)
        if not text:
            sys.exit()
        read, write = os.pipe()
        if (parent := os.fork()) == 0:
            if os.fork():
                os._exit(0)
            channel.close()
            return _become(json.loads(text), streams, read, write)
        os.close(write)
        os.waitpid(parent, 0)
        channel.send(os.read(read, 100) or b"the fork failed")
        for descriptor in (read, *streams):
            os.close(descriptor)


def _fill_caches():
    """Read the SQL, the entry points and the AWS service models once, which is much of a short command's work."""
    from relay.basics.statements import folder, read_statements
    from relay.config import registry
    from relay.database.migrations import concurrent_steps
    from sinks.shared.aws.client import _model_loader

    concurrent_steps()
    for file in folder().rglob("*.sql"):
        read_statements(file)
    for group in (registry.GROUP, registry.LIBRARIES):
        registry.installed(group)
    _model_loader().load_data_with_path("endpoints")
    for model in ("service-2", "endpoint-rule-set-1"):
        _model_loader().load_service_model("sqs", model, api_version=None)


def _become(request, streams, read, write):
    if request["session"]:
        os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    sys.path[:0] = _added_path(os.environ)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        before = getattr(sys, name)
        mode, buffering = ("w", 1 if number == 2 or before.write_through else -1) if number else ("r", -1)
        setattr(sys, name, open(number, mode, buffering, before.encoding, before.errors, closefd=False))  # noqa: SIM115
        setattr(sys, f"__{name}__", getattr(sys, name))
    os.write(write, str(os.getpid()).encode())
    for descriptor in (read, write, *streams):
        os.close(descriptor)
    return request["arguments"]


def _run_and_exit(main):
    """End as the interpreter would, but free no object: that would copy every page that the fork shares."""
    try:
        main()
    except SystemExit as end:
        if isinstance(end.code, int) and threading.active_count() == 1:
            atexit._run_exitfuncs()
            with contextlib.suppress(OSError, ValueError, AttributeError):  # The interpreter reports those.
                sys.stdout.flush()
                sys.stderr.flush()
                os._exit(end.code)
        raise


if __name__ == "__main__":
    sys.argv = ["relay", *_serve(socket.socket(fileno=int(sys.argv[1])))]
    _run_and_exit(import_module("relay.__main__").main)
