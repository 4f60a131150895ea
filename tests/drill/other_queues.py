"""Applications whose queues have no adapter, so that they are adopted as tables of your own.

Each program of `programs/other_queues/` has three commands. `create` makes the tables, `add DELAY_S NAME...` enqueues
one job after the other, and `work` runs a worker. A job appends its name and the time to the file `$RUNS`.
"""

import shutil
from pathlib import Path

from tests.servers.base import cache_dir, downloads, locked
from tests.servers.packages import CHEAP_JAVA, apt_install, java_program, maven_jars, run_quietly
from tests.servers.pythons import python_with

PROGRAMS = Path(__file__).with_name("programs") / "other_queues"
PRISMA = "7.10.1"
PRISMA_ENGINE = "8.1.0-1.d1b3f377ca835d73fd50954a5e22128b9ebdd6b8"
"""The version of the engines that this version of Prisma depends on."""


def saq(_folder):
    return [python_with(None, "saq[postgres]==0.26.4", "psycopg[binary]==3.3.*"), PROGRAMS / "with_saq.py"]


def dramatiq_pg(_folder):
    python = python_with(None, "dramatiq-pg==0.12.0", "dramatiq==1.18.0", "psycopg2-binary==2.9.*")
    return [python, PROGRAMS / "with_dramatiq.py"]


def django_q(_folder):
    return [
        python_with(None, "django-q2==1.9.*", "django==5.2.*", "psycopg[binary]==3.3.*"),
        PROGRAMS / "with_django_q.py",
    ]


def db_scheduler(folder):
    jars = maven_jars(
        "com.github.kagkarlsson:db-scheduler:16.7.1", "org.postgresql:postgresql:42.7.7", "com.zaxxer:HikariCP:6.3.0"
    )
    run_quietly(java_program("javac"), "-cp", f"{jars}/*", "-d", folder, PROGRAMS / "WithDbScheduler.java")
    return [java_program(), *CHEAP_JAVA, "-cp", f"{jars}/*:{folder}", "WithDbScheduler"]


def prisma(folder):
    (folder / "node_modules").symlink_to(_prisma_packages())
    for name in ("schema.prisma", "with_prisma.mjs"):
        shutil.copy(PROGRAMS / name, folder)
    # Otherwise Prisma reports its use, and downloads the engine for migrations from a server of its own.
    offline = {"CHECKPOINT_DISABLE": "1", "PRISMA_SCHEMA_ENGINE_BINARY": shutil.which("false")}
    run_quietly(folder / "node_modules/.bin/prisma", "generate", "--schema", folder / "schema.prisma", **offline)
    return ["node", "--experimental-wasm-modules", folder / "with_prisma.mjs"]


@downloads
def _prisma_packages():
    """These are apart from those of `npm_package`, because Prisma's scripts for an installation must not run."""
    if not shutil.which("npm"):
        apt_install("nodejs", "npm")
    folder = cache_dir() / f"prisma-{PRISMA}"
    packages = [f"{name}@{PRISMA}" for name in ("prisma", "@prisma/client", "@prisma/adapter-pg")]
    with locked("node"):
        if not (folder / "installed").exists():
            options = ["--silent", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", folder]
            run_quietly("npm", "install", *options, *packages, f"@prisma/schema-engine-wasm@{PRISMA_ENGINE}")
            (folder / "installed").touch()
    return folder / "node_modules"
