"""The worker consumes NATS and Kafka in both formats, and retries a command that fails once.

Needs `dispatcher` and `worker` on the PATH, and scripts/with_kafka.sh around it.
"""

import asyncio
import base64
import json
import subprocess
from pathlib import Path

import tomli_w
from scenarios.harness.brokers import kafka_sink, nats_sink
from scenarios.harness.checks import STALL_TIMEOUT, require
from scenarios.harness.ledger import EVENT_HEADER, Address
from scenarios.harness.node import Config
from scenarios.harness.testbed import testbed

BODIES = [f"order {number}" for number in range(20)]
FAIL_ONCE = (
    'mkdir "$0.failed" 2>/dev/null && exit 1; '
    '[ "$DISPATCH_SOURCE_ID $DISPATCH_ATTRIBUTE_ANKUSA_SOURCE_ID" = "shop shop" ] || exit 100; '
    'echo "$(cat)" >>"$0.handled"'
)


def run(folder: Path, command: list[str], config: Config, text: str = "") -> None:
    (folder / "config.toml").write_text(tomli_w.dumps(config))
    subprocess.run(
        [*command, "--config", "config.toml"],
        cwd=folder,
        input=text,
        text=True,
        check=True,
        timeout=STALL_TIMEOUT,
    )


def check_rejects(folder: Path, source: Config, problem: str) -> None:
    (folder / "worker.toml").write_text(tomli_w.dumps({"sources": {"a": source}}))
    result = subprocess.run(
        ["worker", "--check"], cwd=folder, capture_output=True, text=True, check=False
    )
    is_rejected = result.returncode == 1 and problem in result.stderr
    require(is_rejected, f"the check did not report `{problem}`: {result}")


async def main() -> None:
    async with testbed(Path("dispatcher")) as bed:
        kafka, nats = await kafka_sink(bed, Address()), await nats_sink(bed, Address())
        sinks = {"kafka": kafka, "nats": nats}
        hooks = (
            {"source_id": "shop", "headers": {EVENT_HEADER: body}, "body": body}
            for body in BODIES
        )
        config = {"sinks": sinks, "sources": {"shop": {"sinks": list(sinks)}}}
        run(
            bed.directory,
            ["dispatcher", "send"],
            config,
            "\n".join(map(json.dumps, hooks)),
        )

        sources: dict[str, Config] = {
            "kafka": kafka | {"group": "worker"},
            "nats": {
                "kind": "nats",
                "servers": nats["servers"],
                "stream": "HOOKS",
                "durable": "worker",
            },
        }
        sources["kafka-raw"] = sources["kafka"] | {"group": "raw", "format": "raw"}
        sources["nats-raw"] = sources["nats"] | {"durable": "raw", "format": "raw"}
        for name, source in sources.items():
            source["wait_ms"] = 2_000
            source["handler"] = {
                "kind": "command",
                "command": ["sh", "-c", FAIL_ONCE, name],
            }
            invalid = source | {"max_attempts": 3, "dead_letter": "two words"}
            check_rejects(bed.directory, invalid, "sources.a: dead_letter ")
            if source["kind"] == "kafka":
                check_rejects(bed.directory, source, "retry_without_limit = true")
                source["retry_without_limit"] = True
        run(bed.directory, ["worker", "--until-empty"], {"sources": sources})

        for name in sources:
            handled = (bed.directory / f"{name}.handled").read_text().splitlines()
            if name.endswith("-raw"):
                encoded = (json.loads(line)["body_base64"] for line in handled)
                handled = [base64.b64decode(body).decode() for body in encoded]
            require(sorted(handled) == sorted(BODIES), f"{name} delivered {handled}")
            if name.startswith("kafka"):
                require(handled == BODIES, f"{name} reordered a key: {handled}")


asyncio.run(main())
