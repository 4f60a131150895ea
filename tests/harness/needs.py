"""Says what `make test-all` needs of this machine, and fails if something is lacking.

It uses only the standard library, so that it can run before anything is installed.
"""

import os
import platform
import shutil
import subprocess
import sys
from contextlib import suppress

FROM_APT = ("npm", "chromium")


def is_debian():
    with suppress(OSError):
        return platform.freedesktop_os_release()["ID"] == "debian"
    return False


def has_git_history():
    with suppress(OSError):
        return (
            subprocess.run(["git", "rev-parse", "--is-shallow-repository"], capture_output=True, check=False).stdout
            == b"false\n"
        )
    return False


def main():
    needs = {
        "Debian, whose mirror has Rails, Sidekiq, NATS, PgBouncer and nginx": is_debian(),
        "an x86-64 processor, for PostgreSQL 14": platform.machine() == "x86_64",
        "root, to run Ruby in a chroot": os.geteuid() == 0,
        "the whole git history, for earlier releases (git fetch --unshallow)": has_git_history(),
    }
    print("These tests need:")
    for what, is_met in needs.items():
        print(f"  {'ok' if is_met else 'LACKING':8}{what}")
    for program in FROM_APT:
        print(f"  {'ok':8}{program}" if shutil.which(program) else f"  {'later':8}{program}, which apt will install")
    sys.stdout.flush()
    if not all(needs.values()):
        sys.exit("No test was run. Use a Debian container or virtual machine. `make test` needs none of this.")


if __name__ == "__main__":
    main()
