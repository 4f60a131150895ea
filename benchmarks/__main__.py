"""Runs every benchmark, each in a process of its own; exits with the worst of their exit codes."""

import subprocess
import sys

NAMES = (
    "peers",
    "application",
    "insert",
    "releases",
    "bridge_releases",
    "bridge",
    "kafka_codecs",
    "sizing",
    "dead_rows",
    "meltdown",
    "footprint",
    "scaling",
    "backlog",
    "fairness",
    "uneven",
)


def main() -> int:
    return max(
        subprocess.run([sys.executable, "-m", f"benchmarks.{name}", *sys.argv[1:]], check=False).returncode
        for name in NAMES
    )


if __name__ == "__main__":
    sys.exit(main())
