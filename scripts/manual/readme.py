"""Compares the README's excerpts and conformance counts with the code.

Its `rust` blocks are doctests of the dispatcher. Its `rs` blocks are the excerpts.
"""

import re
from collections.abc import Iterator
from pathlib import Path

README = Path("README.md")
CONTRACT = Path("dispatch-api/src/contract/sink.rs")
SAMPLE_PLUGIN = Path("sink-testkit/examples/write_a_sink/sink.rs")
SUITES = {
    "sqs": Path("sink-sqs/tests/conformance/main.rs"),
    "nats": Path("examples/sink-nats/tests/conformance/main.rs"),
    "kafka": Path("examples/sink-kafka/tests/conformance/main.rs"),
    "http": Path("examples/sink-http/tests/conformance.rs"),
}
LIVE_KAFKA_SUITE = Path("examples/sink-kafka/tests/conformance_live/main.rs")
# Of `sized(small, full)`, the first number applies to a plain `cargo test`.
MINIMUM = re.compile(r"conformance::main(?:_with)?\([^,]+,(?:[\w:]*sized\()?(\d+)")
PLUGIN_ROW = re.compile(r"(?m)^\| \[`(\w+)`\].* \| (\d+) \|$")


def normalize(code: str) -> str:
    """Removes comments and formatting."""
    return re.sub(r"//.*|\s", "", code).replace(",)", ")")


def required_trait() -> str:
    """Returns the declaration of `Sink` without the methods that have a default."""
    found = re.search(
        r"(?ms)^(#\[async_trait\]\npub trait Sink\b.*?\{)(.*?)^}", CONTRACT.read_text()
    )
    if not found:
        raise SystemExit(f"{CONTRACT}: cannot find the trait `Sink`")
    methods = re.findall(r"(?m)^    (?:async )?fn [^{;]+;", found[2])
    return found[1] + "".join(methods) + "}"


def excerpt_problems(text: str) -> Iterator[str]:
    blocks = re.findall(r"(?ms)^```rs\n(.*?)^```$", text)
    if len(blocks) != 2:
        yield f"{README}: expected two `rs` blocks, the trait and a registration"
        return
    trait, registration = map(normalize, blocks)
    if trait != normalize(required_trait()):
        yield f"{README}: the trait differs from the required methods in {CONTRACT}"
    if registration not in normalize(SAMPLE_PLUGIN.read_text()):
        yield f"{README}: the registration differs from the one in {SAMPLE_PLUGIN}"


def count_problems(text: str) -> Iterator[str]:
    counts = dict(PLUGIN_ROW.findall(text))
    if counts.keys() != SUITES.keys():
        yield f"{README}: expected rows for exactly these plugins: {', '.join(SUITES)}"
        return
    for kind, suite in SUITES.items():
        minimum = MINIMUM.search(normalize(suite.read_text()))
        if not minimum:
            yield f"{suite}: cannot find the minimum number of cases"
        elif counts[kind] != minimum[1]:
            yield f"{README}: `{kind}` has {counts[kind]} cases, but {suite} requires {minimum[1]}"


def live_count_problems(text: str) -> Iterator[str]:
    minimums = re.findall(r"MIN_\w+_CASES: usize = (\d+)", LIVE_KAFKA_SUITE.read_text())
    claim = f"at least {sum(map(int, minimums))} cases on Apache Kafka"
    if claim not in text:
        yield f'{README}: expected "{claim}", as {LIVE_KAFKA_SUITE} requires'


def problems() -> Iterator[str]:
    text = README.read_text()
    yield from excerpt_problems(text)
    yield from count_problems(text)
    yield from live_count_problems(text)
