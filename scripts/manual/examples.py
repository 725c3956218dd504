"""Validates every TOML block of a page with the program that reads it."""

import os
import re
import subprocess
import tempfile
import textwrap
import tomllib
from collections.abc import Iterator
from pathlib import Path

CHECKS = {
    "": ["dispatcher", "check", "--config"],
    "worker": ["worker", "--check", "--config"],
}
# Valid as a token, and as a key in hex or base64.
SECRET = "0123456789abcdef" * 4
QUEUE_URL = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks.fifo"


def complete(fragment: str) -> str:
    """Adds what a fragment of the dispatcher's configuration may leave out."""
    document = tomllib.loads(fragment)
    if "sources" not in document:
        fragment += "\n[sources]\n"
    # An unused sink would cause a warning.
    needs_main = '"main"' in fragment or "sinks" not in document
    if needs_main and "main" not in document.get("sinks", {}):
        fragment += f'\n[sinks.main]\nkind = "sqs"\nqueue_url = "{QUEUE_URL}"\n'
    return fragment


def check(program: str, example: str, folder: Path) -> subprocess.CompletedProcess[str]:
    (folder / "handle.sh").touch(mode=0o700)
    (folder / "handle.sh").write_text("#!/bin/sh\n")
    (folder / "secret").write_text(SECRET + "\n")
    example = re.sub(r"\$\{file:[^}]+}", "${file:secret}", example)
    (folder / "example.toml").write_text(example if program else complete(example))
    variables = dict.fromkeys(re.findall(r"\$\{(\w+)}", example), SECRET)
    return subprocess.run(
        [*CHECKS[program], "example.toml"],
        cwd=folder,
        env={
            "PATH": os.environ["PATH"],
            "AWS_REGION": "us-east-1",
            **variables,
            "PWD": str(folder),
        },
        capture_output=True,
        text=True,
        check=False,
    )


def problems(page: Path) -> Iterator[str]:
    text = page.read_text()
    for block in re.finditer(r"(?ms)^ *```toml ?(worker|)\n(.*?)^ *```$", text):
        with tempfile.TemporaryDirectory() as folder:
            result = check(block[1], textwrap.dedent(block[2]), Path(folder))
        # An example must not cause a warning either.
        if result.returncode or result.stderr:
            line = text.count("\n", 0, block.start()) + 1
            yield f"{page}:{line}: {result.stderr.strip()}"
