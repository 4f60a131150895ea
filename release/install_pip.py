"""Installs pip into the virtual environment that runs this file.

Debian and Ubuntu ship Python without `ensurepip`, and only root can add it. Then pip's own wheel does the job.
"""

import hashlib
import html
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import urljoin
from urllib.request import urlopen

WHEEL = "pip-26.3.1-py3-none-any.whl"
SHA256 = "5a08f47025d7d2502ca1434017098ba9ad26ab253cbfde8065aa4accc0d22afb"
TIMEOUT_S = 120


def download() -> bytes:
    """Return pip's wheel from the package index. Raises `OSError` if the index does not have exactly that file."""
    index = os.environ.get("PIP_INDEX_URL", "https://pypi.org/simple").rstrip("/")
    with urlopen(f"{index}/pip/", timeout=TIMEOUT_S) as page:  # noqa: S310 - the user chooses the index
        link = re.search(rf'href="([^"]*{re.escape(WHEEL)}[^"]*)"', page.read().decode())
    if not link:
        raise OSError("the index does not list it")
    with urlopen(urljoin(page.url, html.unescape(link[1])), timeout=TIMEOUT_S) as file:  # noqa: S310
        content: bytes = file.read()
    if hashlib.sha256(content).hexdigest() != SHA256:
        raise OSError("its checksum is wrong")
    return content


def main() -> None:
    if subprocess.run([sys.executable, "-m", "ensurepip"], capture_output=True, check=False).returncode == 0:
        return
    with tempfile.TemporaryDirectory() as folder:
        wheel = Path(folder, WHEEL)
        try:
            wheel.write_bytes(download())
        except OSError as error:
            sys.exit(f"Cannot download {WHEEL}: {error}. Install uv, or the package python3-venv.")
        subprocess.run([sys.executable, wheel / "pip", "install", "--quiet", "--no-index", wheel], check=True)


if __name__ == "__main__":
    main()
