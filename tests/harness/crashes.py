"""Adds the stack of a crashed test process to its test's report. It would otherwise be lost among the progress dots."""

import faulthandler
import os
from pathlib import Path

import pytest


def _stack_file(worker_input):
    return Path(worker_input["stack_folder"], f"{worker_input['workerid']}.stack")


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node):
    node.workerinput["stack_folder"] = str(node.config._tmp_path_factory.getbasetemp())


def pytest_sessionstart(session):
    if worker_input := getattr(session.config, "workerinput", None):
        faulthandler.enable(os.open(_stack_file(worker_input), os.O_WRONLY | os.O_CREAT))


@pytest.hookimpl(optionalhook=True)
def pytest_handlecrashitem(report):
    report.longrepr += "\n" + _stack_file(report.node.workerinput).read_text()
