"""The command `python -m relay.report`, which needs only the standard library."""

import json
import os
import sys
from argparse import ArgumentParser

from relay.errors import CheckFailed, UsageError
from relay.report import summary


def main() -> int:
    parser = ArgumentParser("python -m relay.report", description="Summarize a send report by call site.")
    parser.add_argument("files", nargs="+", metavar="FILE", help=f"a file that {summary.FILE} has named")
    parser.add_argument(
        "--fail",
        metavar="OUTCOMES",
        default=os.environ.get(summary.FAIL, ""),
        help="exit with 3 if a send has one of these outcomes, such as after_commit,no_transaction",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    options = parser.parse_args()
    try:
        forbidden = summary.outcomes_in(options.fail)
        sites = summary.by_site(line for file in options.files for line in summary.read(file))
    except (OSError, UsageError) as error:
        parser.error(str(error))
    sys.stdout.write((json.dumps({"sites": sites}) if options.json else summary.text(sites, forbidden)) + "\n")
    return CheckFailed.exit_code if summary.failures(sites, forbidden) else 0


if __name__ == "__main__":
    sys.exit(main())
