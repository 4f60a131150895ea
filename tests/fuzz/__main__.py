"""Fuzzes one parser after another, each in a process of its own, and says how many inputs each got.

A finding is an input that makes its target in `targets.py` raise, hang or crash. The shortest of each kind is kept in
build/fuzz/NAME/findings, beside its traceback. Fix the kind, and add the input to the parser's ordinary tests.
"""

import argparse
import re
import shutil
import subprocess
import sys
import traceback
from contextlib import nullcontext
from pathlib import Path

try:
    import atheris
except ModuleNotFoundError:
    sys.exit("The fuzzer needs atheris: `make fuzz` installs it.")

with atheris.instrument_imports(include=["relay", "sinks"]) if "--here" in sys.argv else nullcontext():
    from tests.fuzz.targets import TARGETS

ROOT = Path(__file__).parents[2]
LIMITS = ["-max_len=2048", "-timeout=30", "-rss_limit_mb=2048"]
"""libFuzzer's limits for one input: bytes, seconds and memory."""


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("--parsers", nargs="+", choices=TARGETS, default=list(TARGETS))
    parser.add_argument("--inputs", type=int, default=10**6, help="the most for each parser")
    parser.add_argument("--seconds", type=int, default=180, help="the most for each parser; 0 is no limit")
    parser.add_argument("--seed", type=int, default=0, help="0 is a random one, which the log names")
    parser.add_argument("--folder", type=Path, default=ROOT / "build", help="gets fuzz/, with corpora and findings")
    parser.add_argument("--here", choices=TARGETS, help=argparse.SUPPRESS)
    asked = parser.parse_args()
    if asked.here:
        fuzz_here(asked.here, asked)
    failed = [name for name in asked.parsers if not is_clean(name, asked.folder / "fuzz" / name)]
    sys.exit(f"fuzzing FAILED: {', '.join(failed)}" if failed else 0)


def is_clean(name, folder):
    """Fuzz one parser in a new process, print the result, and return whether it found nothing."""
    shutil.rmtree(folder / "findings", ignore_errors=True)
    (folder / "findings").mkdir(parents=True)
    with (folder / "log").open("wb") as log:
        argv = [sys.executable, "-m", "tests.fuzz", *sys.argv[1:], "--here", name]
        code = subprocess.run(argv, stdout=log, stderr=log, check=False).returncode
    count = re.search(rb"number_of_executed_units: (\d+)", (folder / "log").read_bytes())
    findings = sorted(path for path in (folder / "findings").iterdir() if path.suffix != ".txt")
    print(
        f"{name}: {int(count[1]) if count else 0:,} inputs, {len(findings)} findings", *findings, sep="\n  ", flush=True
    )
    if code:
        print(f"  it ended with {code}: see {folder / 'log'}", flush=True)
    return not (code or findings)


def fuzz_here(name, asked):
    """Run libFuzzer, which ends this process. The corpus stays, so that a later run goes on from it."""
    target, folder = TARGETS[name], asked.folder / "fuzz" / name
    corpus = folder / "corpus"
    corpus.mkdir(exist_ok=True)
    for number, example in enumerate(target.examples):
        (corpus / f"example-{number}").write_bytes(example)
    words = {word.encode() for word in target.words} | set(re.findall(rb"[\w.]{3,40}", b" ".join(target.examples)))
    # libFuzzer takes words of up to 64 bytes.
    escaped = ("".join(f"\\x{byte:02x}" for byte in word[:64]) for word in sorted(words))
    (folder / "words").write_text("".join(f'"{word}"\n' for word in escaped))

    def check(data):
        try:
            target.check(data)
        except Exception as error:  # noqa: BLE001 - going on finds the other kinds in the same run
            keep(data, error, folder / "findings")

    options = [f"-runs={asked.inputs}", f"-max_total_time={asked.seconds}", f"-seed={asked.seed}", *LIMITS]
    options += [f"-dict={folder}/words", f"-artifact_prefix={folder}/findings/", "-print_final_stats=1"]
    atheris.Setup([sys.argv[0], *options, str(corpus)], check)
    atheris.Fuzz()


def keep(data, error, findings):
    """Store the shortest input for each kind of finding, which is the type of the error and the last line of ours."""
    frames = traceback.extract_tb(error.__traceback__)
    ours = [frame for frame in frames if Path(frame.filename).is_relative_to(ROOT) and ".venv" not in frame.filename]
    file = findings / f"{type(error).__name__}-{Path(ours[-1].filename).stem}-{ours[-1].lineno}"
    if not file.exists() or len(data) < file.stat().st_size:
        file.write_bytes(data)
        file.with_suffix(".txt").write_text("".join(traceback.format_exception(error)), errors="backslashreplace")


if __name__ == "__main__":
    main()
