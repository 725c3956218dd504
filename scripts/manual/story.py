"""Follows the manual's recipes in one folder. See scripts/story.sh."""

import contextlib
import json
import re
import socket
import sys
import tempfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from .page import Page
from .terminal import SHELLS, Terminal, require, wait_until

HOST = "127.0.0.1"
HANDLER_PORT, INGEST_PORT, ADMIN_PORT, SQS_PORT = 3000, 4000, 4002, 9324
SQS_STARTED, SERVICE_STARTED = "SQS at", "dispatcher.db"
TOKEN_FILE = ".local/state/dispatcher/admin-token"
STOP = "kill $sqs_pid $serve_pid"


@contextlib.contextmanager
def handler() -> Iterator[list[bytes]]:
    """The reader's own endpoint. Yields the bodies that it has received."""
    bodies: list[bytes] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer((HOST, HANDLER_PORT), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield bodies
        finally:
            server.shutdown()


def programs_have_stopped() -> bool:
    try:
        for port in (INGEST_PORT, ADMIN_PORT, SQS_PORT):
            socket.create_server((HOST, port)).close()
    except OSError:
        return False
    return True


class Story:
    def __init__(self, shell: str, terminal: Terminal, folder: Path) -> None:
        self._shell = shell
        self._terminal = terminal
        self._folder = folder
        self._config = folder / "dispatcher.toml"
        self._start_block = ""

    def _api(self, path: str) -> Any:
        # The folder is also the home of the terminals.
        token = (self._folder / TOKEN_FILE).read_text().strip()
        url = f"http://{HOST}:{ADMIN_PORT}/v1/{path}"
        request = Request(url, headers={"Authorization": f"Bearer {token}"})
        with build_opener(ProxyHandler({})).open(request, timeout=30) as response:
            return json.load(response)

    def _stored_hooks(self) -> dict[str, Any]:
        return {hook["id"]: hook for hook in self._api("hooks")["entries"]}

    def quickstart(self, page: Page) -> None:
        run = self._terminal.run
        with (
            Terminal(self._shell, self._folder) as queue,
            Terminal(self._shell, self._folder) as service,
        ):
            queue.paste(page.take("1. Start a local queue"))
            queue.wait_for(SQS_STARTED)
            service.paste(page.take("2. Start the dispatcher"))
            service.wait_for(SERVICE_STARTED)
            run(page.take("3. Send a hook"), '{"status":"accepted","id":"', "delivered")
            shown = re.split("[…\n]", page.take("4. Consume it", "text"))
            run(page.take("4. Consume it"), *shown)
            service.interrupt()
            queue.interrupt()
            wait_until(programs_have_stopped, "Ctrl-C to stop the programs")

    def _start(self) -> None:
        self._terminal.run(self._start_block)
        self._terminal.wait_for(SQS_STARTED, SERVICE_STARTED)

    def tenants(self, page: Page, received: list[bytes]) -> None:
        run = self._terminal.run
        require(f"`{STOP}`" in page.text, f"the page to name `{STOP}`")

        section = "A queue per tenant"
        self._config.write_text(page.take(section, "toml"))
        self._start_block = page.take(section)
        self._start()
        trigger = page.take(section)
        run(trigger, "delivered")
        run(page.take(section))
        run(trigger.replace("acme", "initech"), "delivered")

        section = "Swap a destination"
        run(page.take(section))
        run(trigger, "delivered")
        require(not received, "the dry run to change nothing")
        run(page.take(section), "tenant acme: updated")
        run(trigger, "delivered", "acme:out")
        require(len(received) == 1, "the handler to receive the hook after the swap")

        section = "Pause, delete or erase a tenant"
        run(page.take(section))
        run(trigger.replace("acme", "initech"), "delivered")
        run(page.take(section))
        tenants = json.dumps(self._api("tenants"))
        require("acme" in tenants and "initech" not in tenants, "initech to be gone")

    def send(self, page: Page, received: list[bytes]) -> None:
        received.clear()
        self._terminal.run(page.take("Sending from a file"))
        require(received == [b'{"order":1}'], "the backfill to follow the swap")

    def backup(self, page: Page, received: list[bytes]) -> None:
        run = self._terminal.run
        trigger = "dispatcher trigger shop --tenant acme"
        run("dispatcher tenants pause acme")
        run(f"{trigger} --no-wait")
        saved = self._stored_hooks()
        sources = {hook["source_id"] for hook in saved.values()}
        require(sources == {"github", "shop"}, "hooks of every recipe")
        run(page.take("Back up"))
        run("dispatcher tenants resume acme")
        run(trigger, "delivered")

        run(f"{STOP}; wait")
        run(page.take("Restore"), "acme")
        received.clear()
        self._start()
        require(
            self._stored_hooks().keys() == saved.keys(), "exactly the backup's hooks"
        )
        require(
            self._api("sinks")["paused_tenants"] == ["acme"],
            "the pause that the backup has",
        )
        require(not received, "no delivery while the tenant is paused")
        run("dispatcher tenants resume acme")
        wait_until(lambda: received, "the restored pending hook at the swapped sink")


def follow(shell: str) -> None:
    require(programs_have_stopped(), "the default ports to be free")
    pages = quickstart, tenants, receiving, maintenance = (
        Page("quickstart.md", skip=("Build", "Develop a handler locally")),
        Page("tenants.md"),
        Page("receiving.md"),
        Page("maintenance.md"),
    )
    with (
        tempfile.TemporaryDirectory() as folder,
        handler() as received,
        Terminal(shell, Path(folder)) as terminal,
    ):
        story = Story(shell, terminal, Path(folder))
        story.quickstart(quickstart)
        story.tenants(tenants, received)
        story.send(receiving, received)
        story.backup(maintenance, received)
    wait_until(programs_have_stopped, "the programs to end with their terminal")
    for page in pages:
        page.require_all_run()
    print(f"ok: {shell}")


for name in sys.argv[1:] or SHELLS:
    require(name in SHELLS, "bash or zsh")
    follow(name)
