"""Rewrites each request that schemathesis generates for openapi.py, just before it is sent."""

import json
import os
import re
from collections import Counter
from typing import Any

import schemathesis

MOCK_URL = os.environ["MOCK_URL"]
SEEDED_IDS = json.loads(os.environ["SEEDED_IDS"])

calls: Counter[str] = Counter()


def confine(value: Any) -> Any:
    """Replaces the sinks in a body, so that generated input never chooses a destination."""
    if isinstance(value, bytes | str):
        # These may be sent verbatim, and could then spell any definition.
        return b"{"
    if not isinstance(value, dict) or not value.get("sinks"):
        return value
    sinks = value["sinks"]
    return value | {
        "sinks": [mock_sink(sink) for sink in sinks] if isinstance(sinks, list) else 0
    }


def mock_sink(sink: Any) -> Any:
    if not isinstance(sink, dict):
        return 0
    harmless = {key: sink[key] for key in ("name", "filter") if key in sink}
    return {
        "name": "out",
        "kind": "http",
        "url": MOCK_URL,
        "allow_private": True,
    } | harmless


def before_call(
    context: object, case: "schemathesis.Case[Any]", kwargs: dict[str, Any]
) -> None:
    case.body = confine(case.body)
    # Random ids only ever produce a 404, so every other request gets seeded ones.
    calls[case.operation.label] += 1
    if calls[case.operation.label] % 2:
        for collection, parameter in re.findall(r"(\w+)/\{(\w+)\}", case.path):
            case.path_parameters[parameter] = SEEDED_IDS[collection]
        if case.path == "/v1/tenants/{tenant}":
            case.path_parameters["tenant"] = "deleted"
        if isinstance(case.body, dict) and "source" in case.body:
            case.body["source"] = "shop"


schemathesis.hook(before_call)
