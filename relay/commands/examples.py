"""The examples at the end of each command's `--help`. A test parses every one, and fails for a command without any."""

from typing import Final

_MESSAGE_ID: Final = "6f1d0c3e-8a52-4b7e-9c41-2d5e7a90b3f8"

EXAMPLES: Final[dict[str, list[str]]] = {
    "init": [
        "relay init --table jobs --sidekiq redis://localhost:6379/0",
        "relay init --table outbox --kafka localhost:9092 --set sink.topic=orders",
        "relay init",
        "relay init --jobs shop.jobs --url postgresql:///shop --apply",
        "relay init --config /etc/relay.toml",
    ],
    "config check": ["relay config check"],
    "config show": ["relay config show"],
    "config schema": ["relay config schema > relay.schema.json"],
    "migrate": ["relay migrate", "relay migrate --sql --after 22 > upgrade.sql"],
    "grants": ["relay grants --sql | psql app"],
    "apply": ["relay apply --dry-run", "relay apply --yes --reason 'new sink for invoices'"],
    "replication prepare": ["relay replication prepare"],
    "replication finish": ["relay replication finish"],
    "empty": ["relay empty", "relay empty --yes --reason 'nightly copy for staging'"],
    "run": ["relay run --http 127.0.0.1:9090", "relay run --sink orders --drain"],
    "dashboard": ["relay dashboard"],
    "watchdog": ["relay watchdog --once --dry-run"],
    "status": ["relay status --watch", "relay status --sink orders --check --max-age 5m"],
    "sinks": ["relay sinks"],
    "routes": ["relay routes", "relay routes order.created"],
    "trace": [f"relay trace {_MESSAGE_ID}", "relay trace --key order-42 --since 2h"],
    "doctor": ["relay doctor", "relay doctor --strict --json"],
    "audit": ["relay audit --since 1d"],
    "publish": [
        "relay publish order.created '{\"id\": 42}' --key order-42",
        "relay publish order.created - < orders.jsonl",
    ],
    "enqueue": ["relay enqueue SendReceipt '[42]' --run-at 10m"],
    "messages list": ["relay messages list --sink orders --state retrying", "relay messages list --running"],
    "messages show": ["relay messages show 1234 --payload", f"relay messages show {_MESSAGE_ID} --sink orders"],
    "messages cancel": [
        "relay messages cancel --kind 'newsletter.*' --dry-run",
        "relay messages cancel 1234 --yes",
        "relay messages cancel --running 1234",
    ],
    "messages delay": ["relay messages delay --kind SendReport --until 2h"],
    "messages hand-over": ["relay messages hand-over --sink tasks --dry-run"],
    "messages move": ["relay messages move --sink jobs --kind 'order.*' --to-sink orders --dry-run"],
    "messages now": ["relay messages now --sink orders --state retrying"],
    "dead list": ["relay dead list --sink orders --since 2h"],
    "dead show": ["relay dead show 1234 --payload", f"relay dead show {_MESSAGE_ID} --sink orders"],
    "dead requeue": ["relay dead requeue --sink orders --error timeout --wait", f"relay dead retry {_MESSAGE_ID}"],
    "dead discard": ["relay dead discard --expired --until 30d --dry-run"],
    "replay": ["relay replay --sink orders --from 2h --rate 500/s", "relay replay --sink orders --to-sink search"],
    "rewind": ["relay rewind billing --to 2h", "relay rewind billing --to 2026-01-31 --yes"],
    "erase": [f"relay erase {_MESSAGE_ID}", "relay erase --header customer_id=4711 --dry-run"],
    "pause": ["relay pause orders --reason 'broker upgrade'"],
    "resume": ["relay resume orders"],
    "schedules pause": ["relay schedules pause nightly-report --reason 'the warehouse is being moved'"],
    "schedules resume": ["relay schedules resume nightly-report"],
    "schedules run": ["relay schedules run nightly-report"],
    "hold": ["relay hold --kind 'invoice.*' --for 2h --reason 'wrong tax rate'"],
    "holds": ["relay holds"],
    "release-hold": ["relay release-hold 7"],
    "keys blocked": ["relay keys blocked --sink orders"],
    "keys release": ["relay keys release --sink orders order-42"],
    "reshard": ["relay reshard orders 64 --dry-run"],
    "adopt list": ["relay adopt list"],
    "adopt plan": ["relay adopt plan", "relay adopt plan solid_queue"],
    "adopt inventory": ["relay adopt inventory good_job", "relay adopt inventory jobs --payload"],
    "adopt forget": ["relay adopt forget outbox --reason 'back to Debezium'"],
    "compare": [
        "relay compare outbox",
        "relay compare outbox --switch-steps",
        "relay compare events --column aggregateid=aggregate_id --payload",
    ],
    "cutover status": ["relay cutover status", "relay cutover status jobs"],
    "cutover start": ["relay cutover start jobs"],
    "cutover shadow": ["relay cutover shadow jobs", "relay cutover shadow jobs --off"],
    "cutover set": ["relay cutover set jobs 10"],
    "cutover ramp": ["relay cutover ramp jobs 1,10,50,100 --time 30m", "relay cutover ramp jobs --restart"],
    "cutover resend": ["relay cutover resend jobs --dry-run", "relay cutover resend jobs --from 2h"],
    "cutover pause": ["relay cutover pause jobs --reason 'new workers are too slow'"],
    "cutover rollback": ["relay cutover rollback jobs"],
    "cutover recover": ["relay cutover recover jobs", "relay cutover recover jobs --renamed note=memo"],
    "cutover leaks": ["relay cutover leaks jobs"],
    "cutover finish": ["relay cutover finish jobs"],
    "verify": ["relay verify jobs --from 2h"],
    "docs": ["relay docs sinks/kafka", "relay docs RelayStuck"],
    "monitoring": ["relay monitoring alerts > relay-alerts.yml"],
    "completion": [
        "relay completion bash > ~/.local/share/bash-completion/completions/relay",
        "relay completion fish > ~/.config/fish/completions/relay.fish",
    ],
    "demo": ["relay demo --messages 1000", "relay demo --keep-running"],
}
"""The example command lines, keyed by the command's name after `relay`."""


def epilog(command: str) -> str:
    """Return the section "Examples" for a command's help. A group gets the first example of each sub-command."""
    lines = EXAMPLES.get(command) or [
        examples[0] for name, examples in EXAMPLES.items() if name.startswith(f"{command} ")
    ]
    # click does not rewrap a paragraph that begins with \b.
    return "\n".join(["\b", "Examples:", *(f"  {line}" for line in lines)]) if lines else ""
