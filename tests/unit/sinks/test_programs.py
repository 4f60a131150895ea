"""The pipes of a program that the relay terminates, in a thread that works for a job."""

import gc
import signal
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from sinks.local.programs import PROGRAMS, HelperThread, Programs, patch_subprocess_waits

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the relay finds programs in /proc")

CLEANS_UP = "trap 'echo clean; echo up; exit' TERM; echo ready; while :; do sleep 0.01; done"


def in_a_job(work):
    def run():
        programs = Programs()
        programs.threads[threading.get_native_id()] = HelperThread(time.monotonic(), None, is_cleanup=False)
        PROGRAMS.set(programs)
        return work(programs)

    patch_subprocess_waits()
    with ThreadPoolExecutor(1) as thread:  # A new thread has started no other programs.
        return thread.submit(run).result()


def test_the_last_output_is_read_and_then_the_read_and_the_wait_raise():
    def work(programs):
        program = subprocess.Popen(["sh", "-c", CLEANS_UP], stdout=subprocess.PIPE, text=True)
        with program.stdout as pipe:
            assert pipe.readline() == "ready\n"
            programs.signal(signal.SIGTERM)
            assert [pipe.readline(), pipe.readline()] == ["clean\n", "up\n"]
            with pytest.raises(ChildProcessError):
                pipe.readline()
        with pytest.raises(ChildProcessError):
            program.wait()
        assert subprocess.check_output(["echo", "cleanup"]) == b"cleanup\n"

    in_a_job(work)


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_forgotten_pipe_closes_without_a_collection():
    def work(_):
        program = subprocess.Popen(["true"], stdout=subprocess.PIPE, bufsize=0)
        program.wait()
        return weakref.ref(program.stdout)

    gc.disable()
    try:
        assert in_a_job(work)() is None
    finally:
        gc.enable()
