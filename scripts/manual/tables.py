"""Renders a JSON schema as Markdown option tables."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

Schema = dict[str, Any]

TYPE_NAMES = {"object": "table", "array": "list"}


@dataclass
class Option:
    key: str
    kind: str
    description: str


class Options:
    """Flattens a schema into dotted keys. A table that occurs twice is listed once."""

    def __init__(self, root: Schema) -> None:
        self.root = root
        self.listed: dict[str, str] = {}

    def __iter__(self) -> Iterator[Option]:
        return self.members(self.root, "")

    def variants(self, schema: Schema | bool) -> list[Schema]:
        """Resolves references and unions."""
        if isinstance(schema, bool) or schema.get("type") == "null":
            return []
        if reference := schema.get("$ref"):
            return self.variants(self.root["$defs"][reference.rpartition("/")[2]])
        if union := schema.get("anyOf") or schema.get("oneOf"):
            return [variant for member in union for variant in self.variants(member)]
        return [schema]

    def kind(self, schema: Schema) -> str:
        names: list[str] = []
        states_limits = re.search(r"\d( \w+)? (to|or) \d", schema["description"])
        for variant in self.variants(schema):
            if "const" in variant or "enum" in variant:
                values = variant.get("enum") or [variant["const"]]
                names += [f"`{value}`" for value in values if value is not None]
            elif "minimum" in variant and "maximum" in variant and not states_limits:
                names.append(f"{variant['minimum']} to {variant['maximum']}")
            else:
                types = variant.get("type", [])
                types = [types] if isinstance(types, str) else types
                names += [
                    TYPE_NAMES.get(name, name) for name in types if name != "null"
                ]
        return ", ".join(dict.fromkeys(names))

    def members(self, schema: Schema | bool, path: str) -> Iterator[Option]:
        for variant in self.variants(schema):
            yield from self.members(variant.get("items", False), f"{path}[]")
            yield from self.properties(variant, path)
            yield from self.members(
                variant.get("additionalProperties", False), f"{path}.NAME"
            )

    def properties(self, table: Schema, path: str) -> Iterator[Option]:
        properties = table.get("properties")
        # Filters are recursive, and have a page of their own.
        if not properties or path.endswith(".filter"):
            return
        first = self.listed.setdefault(json.dumps(properties), path)
        if first != path:
            yield Option(f"{path}.*", "", f"The same keys as `{first}`.")
            return
        for name, schema in properties.items():
            key = f"{path}.{name}".removeprefix(".")
            if isinstance(schema, bool) or "description" not in schema:
                raise SystemExit(f"the option {key} needs a doc comment")
            kind = self.kind(schema)
            if schema.get("writeOnly"):
                kind += "; secret"
            if (
                name in table.get("required", [])
                and "required" not in schema["description"].lower()
            ):
                kind += "; required"
            yield Option(key, kind, one_line(schema["description"]))
            yield from self.members(schema, key)


def one_line(doc_comment: str) -> str:
    text = re.sub(r"\[(`[^`]+`)\](\([\w:]+\))?", r"\1", doc_comment)
    return " ".join(text.split()).replace("|", r"\|")


def section(title: str, options: list[Option]) -> str:
    if not options:
        return f"## {title}\n\nNo options.\n"
    rows = "".join(f"| `{it.key}` | {it.kind} | {it.description} |\n" for it in options)
    return f"## {title}\n\n| Key | Value | Description |\n|---|---|---|\n{rows}"
