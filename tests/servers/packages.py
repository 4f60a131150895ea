"""How the tests get a server's program: packages of Debian or conda-forge, or jars from Maven Central."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import warnings
from contextlib import suppress
from functools import cache
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import NoEncryption, pkcs12

from tests.servers.base import ServerUnavailable, as_user, cache_dir, downloads, locked

DOWNLOAD_TIMEOUT = 900.0
OLDEST_JAVA = (25,)
MAVEN = ("maven", "3", "openjdk=25")
CHEAP_JAVA = (
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
    "-XX:-PrintWarnings",
)
"""Options for a Java program that lives for a short time: its start costs more than its work."""


def run_quietly(*argv: str | os.PathLike[str], user: str | None = None, **env: str) -> None:
    """Run a program to its end; show what it said only if it fails.

    Raises:
        RuntimeError: it failed, with the end of its output.
    """
    done = subprocess.run(
        argv,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        timeout=DOWNLOAD_TIMEOUT,
        env={**os.environ, **env},
        check=False,
        cwd="/",
        **as_user(user),
    )
    if done.returncode:
        raise RuntimeError(f"{Path(argv[0]).name} ended with {done.returncode}:\n{done.stdout[-3000:]}")


@downloads
def apt_install(*packages: str) -> None:
    """Install Debian packages on this machine, unless they are there already.

    Raises:
        ServerUnavailable: not root, not Debian, or apt refused.
    """
    with locked("apt"):
        missing = [name for name in packages if not _installed(name)]
        if not missing:
            return
        command = "apt install " + " ".join(missing)
        if os.geteuid() != 0 or not shutil.which("apt-get"):
            raise ServerUnavailable(" ".join(missing), command, "only root on Debian or Ubuntu can install packages")
        install = ["apt-get", "install", "-qq", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=300", *missing]
        # RUNLEVEL=1 keeps the packages' scripts from starting their services: the tests start their own.
        quiet = {"DEBIAN_FRONTEND": "noninteractive", "RUNLEVEL": "1"}
        try:
            try:
                run_quietly(*install, "-y", **quiet)
            except RuntimeError:  # no package lists, or old ones
                run_quietly("apt-get", "update", "-qq", **quiet)
                run_quietly(*install, "-y", **quiet)
        except RuntimeError as error:
            raise ServerUnavailable(" ".join(missing), command, str(error)) from error


def _installed(package: str) -> bool:
    if not shutil.which("dpkg-query"):
        return False
    query = ["dpkg-query", "-W", "-f", "${db:Status-Status}", package]
    return subprocess.run(query, capture_output=True, text=True, check=False).stdout == "installed"


@cache
def java_program(name: str = "java") -> str:
    """The path of `java`, `javac` or `mvn`: from the PATH if that has Maven and a recent JDK, else from conda-forge."""
    return str(shutil.which(name) if _has_jdk_and_maven() else conda_program(name, *MAVEN))


@cache
def _has_jdk_and_maven() -> bool:
    if not all(map(shutil.which, ("java", "javac", "mvn"))):
        return False
    # macOS has a `javac` that only offers to install one.
    return version_of("javac") >= OLDEST_JAVA


def version_of(*command: str) -> tuple[int, ...]:
    """The first version number that a program prints for `--version`. It is empty if the program prints none."""
    output = subprocess.run([*command, "--version"], capture_output=True, text=True, check=False).stdout
    found = re.search(r"\d+(\.\d+)*", output)
    return tuple(map(int, found[0].split("."))) if found else ()


def run_maven(*arguments: str | os.PathLike[str]) -> None:
    """Run Maven, as `run_quietly` does."""
    program = Path(java_program("mvn"))
    if _has_jdk_and_maven():
        run_quietly(program, "-q", "-B", *arguments)
        return
    options = [*CHEAP_JAVA, os.environ.get("MAVEN_OPTS", "")]
    with tempfile.NamedTemporaryFile(suffix=".p12") as store:
        # The Java of conda-forge has certificates of its own, so it would refuse a company's proxy.
        if bundle := ssl.get_default_verify_paths().cafile:
            Path(store.name).write_bytes(_java_trust_store(Path(bundle)))
            options += [f"-Djavax.net.ssl.trustStore={store.name}"]
        home = Path(java_program()).resolve().parents[1]
        run_quietly(program, "-q", "-B", *arguments, JAVA_HOME=str(home), MAVEN_OPTS=" ".join(options))


def _java_trust_store(bundle: Path) -> bytes:
    certificates = []
    for text in re.findall(rb"-+BEGIN CERTIFICATE.*?END CERTIFICATE-+", bundle.read_bytes(), re.DOTALL):
        # Some old root certificates break today's rules.
        with suppress(ValueError), warnings.catch_warnings(action="ignore"):
            certificates.append(pkcs12.PKCS12Certificate(x509.load_pem_x509_certificate(text), None))
    return pkcs12.serialize_java_truststore(certificates, NoEncryption())


@downloads
def maven_jars(*artifacts: str) -> Path:
    """A folder with the jars of some artifacts (`group:artifact:version`) and of all that they need.

    Raises:
        ServerUnavailable: Maven is neither there nor installable, or cannot resolve them.
    """
    name = artifacts[0].split(":")[1] + "-" + hashlib.sha256("\n".join(artifacts).encode()).hexdigest()[:12]
    jars = cache_dir() / "maven" / name
    with locked("maven"):
        if jars.is_dir():
            return jars
        jars.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=jars.parent) as folder:
            pom = Path(folder) / "pom.xml"
            pom.write_text(_pom(artifacts))
            goal = ["dependency:copy-dependencies", f"-DoutputDirectory={folder}/lib"]
            try:
                run_maven("-f", pom, *goal)
            except RuntimeError as error:
                raise ServerUnavailable(name, " ".join(artifacts) + " (Maven)", str(error)) from error
            (Path(folder) / "lib").rename(jars)
    return jars


def _pom(artifacts: tuple[str, ...]) -> str:
    dependencies = "".join(
        "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>".format(
            *artifact.split(":")
        )
        for artifact in artifacts
    )
    return (
        '<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>'
        "<groupId>tests</groupId><artifactId>jars</artifactId><version>1</version><packaging>pom</packaging>"
        f"<dependencies>{dependencies}</dependencies></project>"
    )


@downloads
def conda_program(name: str, package: str, version: str, *others: str) -> Path:
    """The path of a program from a package of conda-forge. `others` are further packages, as `name=version`.

    Raises:
        ServerUnavailable: the package cannot be installed.
    """
    prefix = cache_dir() / "conda" / f"{package}-{version}"
    with locked("conda"):
        if not (prefix / "installed").exists():
            shutil.rmtree(prefix, ignore_errors=True)
            try:
                run_quietly(*_installer(prefix), f"{package}={version}", *others)
            except RuntimeError as error:
                raise ServerUnavailable(name, f"{package} {version} of conda-forge", str(error)) from error
            (prefix / "installed").touch()
    return prefix / "bin" / name


def _installer(prefix: Path) -> list[str]:
    if shutil.which("micromamba"):
        return ["micromamba", "create", "-yq", "--override-channels", "--channel=conda-forge", "--prefix", str(prefix)]
    return [sys.executable, "-P", str(Path(__file__).with_name("conda_install.py")), str(prefix)]
