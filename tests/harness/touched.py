"""The parts of the long tier that a change touches: `python -m tests.harness.touched [COMMIT]`.

The change is all that differs from the last release, or from COMMIT, whether or not it is committed. The names of the
parts go to standard output, and the reasons to standard error.
"""

import subprocess
import sys
from collections import defaultdict

from tests.harness.tiers import LONG_PARTS, TESTS, long_part_of

ROOT = TESTS.parent
EVERY_PART = tuple(LONG_PARTS)
DELIVERY = ("engine", "random", "clusters", "commands")
PARTS_BY_PATH = {
    **dict.fromkeys(("sql/schema.sql", "sql/functions/", "sql/upgrades/"), ("releases", *DELIVERY)),
    **dict.fromkeys(("sql/adopt/", "relay/adopt/"), ("cutovers",)),
    **dict.fromkeys(("relay/celery/", "relay/django/", "relay/report/", "clients/"), ("frameworks",)),
    "relay/write/": ("frameworks", "engine", "releases"),
    **dict.fromkeys(("relay/commands/", "relay/cli.py", "relay/admin/"), ("commands", "random", "releases")),
    **dict.fromkeys(("relay/dashboard/", "relay/doctor/", "relay/watchdog/"), ("commands", "engine")),
    "relay/config/": ("commands", "engine", "releases"),
    "relay/demo/": ("commands", "packages"),
    **dict.fromkeys(("sinks/local/", "sinks/runtime/hosting/"), ("engine", "random", "commands", "frameworks")),
    "sinks/shared/envelopes/": ("engine", "frameworks"),
    **dict.fromkeys(("relay/", "sinks/", "sql/"), DELIVERY),
    "examples/jobs-in-compose/": ("packages",),
    "docs/operations/deploy.md": ("packages", "frameworks"),
    "docs/guides/outbox-recipes.md": ("cutovers",),
    "examples/": ("commands", "frameworks"),
    "docs/": ("commands",),
    **dict.fromkeys(("deploy/", "docker", "Dockerfile", ".dockerignore", "release/"), ("packages",)),
    **dict.fromkeys(("pyproject.toml", "constraints/"), ("packages",)),
    **dict.fromkeys(("tests/model/", "tests/soak/", "tests/fuzz/"), ("random",)),
    "tests/crash/": ("random", "clusters", "commands"),
    "tests/django_project/": ("frameworks",),
    **dict.fromkeys(
        ("tests/harness/tiers.py", "tests/harness/touched.py", "tests/harness/downloads.py", "tests/harness/needs.py"),
        (),
    ),
    **dict.fromkeys(("benchmarks/", ".ci/", ".gitignore", "Makefile", "VERSION", "LICENSE", "mkdocs.yml"), ()),
    **dict.fromkeys(("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", ".github/"), ()),
}
"""By the beginning of a path, the parts whose tests run that code. The first entry that matches decides."""
SHARED_BY_TESTS = ("harness/", "servers/", "sinks_plugin/")


def parts_of(path):
    """Return the parts that a change of this file touches. A file that nothing here knows touches them all."""
    for beginning, parts in PARTS_BY_PATH.items():
        if path.startswith(beginning):
            return parts
    if path.startswith("tests/") and "/" in (inner := path.removeprefix("tests/")):
        return EVERY_PART if inner.startswith(SHARED_BY_TESTS) else (long_part_of(inner),)
    return EVERY_PART


def changed_paths(since=None, root=ROOT):
    """Return the files that differ from a commit; by default from the last release."""

    def git(*arguments):
        return subprocess.run(["git", *arguments], cwd=root, stdout=subprocess.PIPE, text=True, check=True).stdout

    since = since or git("log", "-1", "--no-show-signature", "--format=%H", "--", "VERSION").strip()
    tracked = git("diff", "-z", "--name-only", "--no-renames", since, "--")
    return sorted(filter(None, (tracked + git("ls-files", "-z", "--others", "--exclude-standard")).split("\0")))


def main(since=None):
    try:
        changed = changed_paths(since)
    except subprocess.CalledProcessError:
        sys.exit("SINCE must name a commit of this repository.")
    paths = defaultdict(list)
    for path in changed:
        for part in parts_of(path):
            paths[part].append(path)
    touched = [part for part in LONG_PARTS if part in paths]
    for part in touched:
        more = f", and {len(paths[part]) - 3} more" if len(paths[part]) > 3 else ""
        print(f"{part}: {', '.join(paths[part][:3])}{more}", file=sys.stderr)
    if not touched:
        print(f"No change since {since or 'the last release'} touches a long part.", file=sys.stderr)
    print(*touched)


if __name__ == "__main__":
    main(*sys.argv[1:])
