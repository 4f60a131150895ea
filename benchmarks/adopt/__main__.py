"""Moving jobs against running them natively, for every library; and the inventory of large tables."""

from __future__ import annotations

from benchmarks.adopt import inventory, moving
from benchmarks.report import Report, arguments
from benchmarks.stage import SERVER
from tests.drill.natives import NATIVES
from tests.servers.postgres import migrate, new_cluster


def main() -> None:
    parser = arguments("adopt")
    parser.add_argument("--moving", nargs="*", choices=NATIVES, default=list(NATIVES), help="of these libraries")
    parser.add_argument("--inventory", nargs="*", choices=inventory.FRESH, default=list(inventory.FRESH))
    parser.add_argument("--jobs", type=int, default=20_000, help="that wait to be moved")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--batch", type=int, default=200, help="batch_messages of the adoption")
    parser.add_argument("--rows", type=int, default=10_000_000, help="of a table whose inventory is taken")
    asked = parser.parse_args()
    report = Report("adopt", check=asked.check)
    with new_cluster() as cluster, cluster.run(**SERVER, log_parameter_max_length=0) as server:
        migrate(cluster.url("template1"))
        for library in asked.moving:
            moving.measure(report, cluster.url(), server, library, asked.jobs, asked.rounds, asked.batch)
        for library in asked.inventory:
            inventory.measure(report, cluster.url(), library, asked.rows)
    report.finish()


if __name__ == "__main__":
    main()
