"""`make dist`: builds the files that a team puts on its own registries into `dist/`, with their checksums.

The same commit gives the same bytes, because no file has the time of the build.
"""

import gzip
import hashlib
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Final

from release.copies import semver, write_version
from release.schema_script import schema_script
from release.version import ROOT, current

MODIFIED_AT: Final = 1_577_836_800
"""The time of every file in an archive, in seconds since 1970: the start of 2020."""
LEFT_OUT: Final = (".git", ".venv", ".*_cache", "__pycache__", "build", "dist", "tests", "benchmarks")
CHART: Final = "deploy/helm/outbox-relay"


def build(root: Path, folder: Path) -> list[Path]:
    """Replace the contents of `folder` by the wheel, the sdist, the gem, the chart, the SQL and `SHA256SUMS`."""
    version = current(root)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as temporary:
        # Between releases the gem and the chart have the last release's version, so the build works on a copy.
        source = shutil.copytree(root, Path(temporary) / "source", ignore=shutil.ignore_patterns(*LEFT_OUT))
        write_version(source, version)
        _run(source, sys.executable, "-m", "hatchling", "build", "--directory", folder)
        gem = folder / f"outbox_relay-{version}.gem"
        _run(source / "clients" / "ruby", "gem", "build", "--quiet", "outbox_relay.gemspec", "--output", gem)
        _pack_chart(source / CHART, folder / f"outbox-relay-{semver(version)}.tgz")
    (folder / f"outbox-relay-{version}.sql").write_text(schema_script(version), encoding="utf-8")
    sums = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in sorted(folder.iterdir())]
    (folder / "SHA256SUMS").write_text("".join(sums), encoding="utf-8")
    return sorted(folder.iterdir())


def _run(folder: Path, *argv: str | Path) -> None:
    environment = {**os.environ, "SOURCE_DATE_EPOCH": str(MODIFIED_AT)}
    subprocess.run(argv, cwd=folder, env=environment, check=True, stdout=subprocess.DEVNULL)


def _pack_chart(chart: Path, target: Path) -> None:
    """Write the archive that `helm package` would. That command needs Helm, and records the time of the build."""
    with gzip.GzipFile(target, "wb", mtime=MODIFIED_AT) as packed, tarfile.open(fileobj=packed, mode="w") as archive:
        for file in sorted(path for path in chart.rglob("*") if path.is_file()):
            entry = tarfile.TarInfo(file.relative_to(chart.parent).as_posix())
            entry.size, entry.mtime = file.stat().st_size, MODIFIED_AT
            with file.open("rb") as content:
                archive.addfile(entry, content)


if __name__ == "__main__":
    sys.stdout.writelines(f"{file.relative_to(ROOT)}\n" for file in build(ROOT, ROOT / "dist"))
