"""The pipes of a program that the relay terminates, in a thread that works for a job."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from sinks.local import programs as module
from sinks.local.programs import PROGRAMS, HelperThread, Programs, patch_subprocess_waits, record_programs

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


@pytest.mark.parametrize("options", [{}, {"bufsize": 0}, {"text": True}, {"text": True, "bufsize": 0}], ids=str)
@pytest.mark.parametrize("read", [list, lambda pipe: pipe.read(), lambda pipe: [pipe.read(9), pipe.read(9)]])
def test_the_cleanup_after_a_failed_read_runs_whole(options, read):
    steps = []

    def work(programs):
        program = subprocess.Popen(["sleep", "600"], stdout=subprocess.PIPE, **options)
        programs.signal(signal.SIGTERM)
        try:
            read(program.stdout)
        finally:
            program.stdout.close()
            steps.append(subprocess.check_output(["echo", "cleanup"]))
            steps.append(os.system("true"))
            steps.append(program.wait())

    with pytest.raises(ChildProcessError):
        in_a_job(work)
    assert steps == [b"cleanup\n", 0, -signal.SIGTERM]


def test_a_swallowed_read_of_stderr_is_noticed_in_a_fallback():
    def work(programs):
        try:
            raise KeyError
        except KeyError:
            program = subprocess.Popen(["sleep", "10"], stderr=subprocess.PIPE)
            programs.signal(signal.SIGTERM)
            with program.stderr as pipe, pytest.raises(ChildProcessError):
                pipe.read()
            with pytest.raises(ChildProcessError):
                program.wait()

    in_a_job(work)


def test_the_output_of_each_terminated_program_raises():
    def work(programs):
        started = [subprocess.Popen(["sleep", "10"], stdout=subprocess.PIPE) for _ in range(2)]
        programs.signal(signal.SIGTERM)
        for program in started:
            with pytest.raises(ChildProcessError), program:
                program.stdout.read()
        assert subprocess.check_output(["echo", "cleanup"]) == b"cleanup\n"

    in_a_job(work)


def test_a_program_of_a_threads_cleanup_is_not_killed_before_the_deadline():
    def work(programs):
        with ThreadPoolExecutor(1) as relay:
            try:
                with subprocess.Popen(["sleep", "0.5"]) as cleanup:
                    relay.submit(programs.end, time.monotonic() + 600)
            finally:
                programs.threads.clear()
        return cleanup.returncode

    assert in_a_job(work) == 0


def in_an_async_job(job):
    async def run():
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        record_programs(loop)
        PROGRAMS.set(programs := Programs())
        return await job(programs)

    patch_subprocess_waits()
    return asyncio.run(run())


def test_a_program_that_outlives_its_threads_work_is_spared():
    """Other jobs may share it, and would take its partial output for complete."""

    async def job(programs):
        program = await asyncio.to_thread(subprocess.Popen, ["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        programs.is_ending = True
        await asyncio.to_thread(int)
        programs.end(time.monotonic())
        return program

    assert in_an_async_job(job).communicate(b"alive")[0] == b"alive"


def test_a_thread_that_was_not_told_yet_is_told_in_its_next_work():
    def start(programs):
        program = subprocess.Popen(["sleep", "10"])
        programs.signal(signal.SIGTERM)
        return program

    async def job(programs):
        program = await asyncio.to_thread(start, programs)
        await asyncio.to_thread(program.wait)

    with pytest.raises(ChildProcessError):
        in_an_async_job(job)


def test_an_async_jobs_cleanup_reads_the_last_output_in_a_reused_thread():
    def work(programs, started):
        started.append(subprocess.Popen(["sh", "-c", CLEANS_UP], stdout=subprocess.PIPE))
        started[0].stdout.readline()
        programs.is_ending = True
        programs.signal(signal.SIGTERM)
        started[0].wait()

    async def job(programs):
        started = []
        with pytest.raises(ChildProcessError):
            await asyncio.to_thread(work, programs, started)
        return await asyncio.to_thread(started[0].communicate)

    assert in_an_async_job(job) == (b"clean\nup\n", None)


def test_only_the_thread_of_a_terminated_program_is_told_and_only_once():
    def work(programs):
        program = subprocess.Popen(["sleep", "10"])
        programs.signal(signal.SIGTERM)
        with ThreadPoolExecutor(1) as other:
            other.submit(lambda: programs.begin_work(threading.get_native_id(), None)).result()
            other.submit(programs.raise_if_terminated).result()
        with pytest.raises(ChildProcessError):
            program.wait()
        return program.wait()

    assert in_a_job(work) == -signal.SIGTERM


def test_a_thread_is_told_again_when_a_later_program_is_killed():
    def work(programs):
        for signum in signal.SIGTERM, signal.SIGKILL:
            program = subprocess.Popen(["sleep", "10"])
            programs.signal(signum)
            with pytest.raises(ChildProcessError):
                program.wait()

    in_a_job(work)


def test_a_pipe_keeps_the_size_of_its_buffer():
    def work(_):
        with subprocess.Popen(["printf", "abcd"], 2, stdout=subprocess.PIPE) as program:
            return program.stdout.peek()

    assert in_a_job(work) == b"ab"


def test_a_program_is_found_although_the_search_is_slow(monkeypatch):
    def slowly(task, children=module._children):
        time.sleep(0.2)
        return children(task)

    def work(programs):
        with subprocess.Popen(["sleep", "10"]):
            programs.signal(signal.SIGTERM)

    monkeypatch.setattr(module, "_children", slowly)
    with pytest.raises(ChildProcessError):
        in_a_job(work)


def test_a_job_is_stopped_on_a_system_without_the_clock_of_linux(monkeypatch):
    def work(programs):
        with monkeypatch.context() as macos:
            macos.setattr(sys, "platform", "darwin")
            macos.delattr(time, "CLOCK_BOOTTIME")
            programs.signal(signal.SIGTERM)
        return programs.has_signalled_any

    assert in_a_job(work) is False


def test_a_pipe_keeps_its_encoding():
    def work(_):
        options = {"encoding": "ascii", "errors": "replace", "stdout": subprocess.PIPE}
        with subprocess.Popen(["printf", r"a\351\r\n"], **options) as program:
            return program.stdout.read()

    assert in_a_job(work) == "a\N{REPLACEMENT CHARACTER}\n"


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_pipe_stays_open_for_a_method_that_is_all_that_refers_to_it():
    def work(_):
        program = subprocess.Popen(["echo", "x"], stdout=subprocess.PIPE, bufsize=0)
        program.wait()
        return program.stdout.read

    assert in_a_job(work)() == b"x\n"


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
