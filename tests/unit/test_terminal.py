"""Tables and the stopwatch, on a terminal and in a pipe."""

import os
import pty
import select
import subprocess
import sys

from relay.runtime.terminal import print_table
from tests.servers.base import wait_until

STOPWATCH = """
import sys
from relay.runtime import terminal
terminal.STOPWATCH_DELAY_S = 0
with terminal.stopwatch("[bold]slow"):
    sys.stdin.readline()
    print("result")
"""


def test_a_piped_row_is_one_uncut_line_of_text(capsys):
    cell = "[bold]:smile: " + "x " * 500 + "end"
    print_table(("ID", "TEXT"), [("1000", cell), ("2", "a\nb")])
    assert capsys.readouterr().out.splitlines() == ["ID    TEXT", f"1000  {cell}", "2     a\\nb"]


def test_a_stopwatch_shows_its_label_as_text_and_leaves_the_piped_output_alone():
    screen, stderr = pty.openpty()
    shown = bytearray()

    def has_shown(text):
        if select.select([screen], [], [], 0)[0]:
            shown.extend(os.read(screen, 4096))
        return text in shown

    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": stderr}
    environment = {**os.environ, "TERM": "xterm"}
    with (
        os.fdopen(screen),
        os.fdopen(stderr),
        subprocess.Popen([sys.executable, "-c", STOPWATCH], env=environment, **streams) as process,
    ):
        wait_until(lambda: has_shown(b"[bold]slow: "))
        wait_until(lambda: has_shown(b"\x1b[?25h"), what="the cursor")
        assert process.communicate(b"\n")[0] == b"result\n"
