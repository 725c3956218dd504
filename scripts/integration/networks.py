"""Usage: networks.py DISPATCHER

Checks the HTTP sink behind tinyproxy, and the listener behind nginx and at its connection limit.
Needs both programs on the PATH, and PostgreSQL.
"""

import asyncio
import resource
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import trustme
from scenarios.harness.checks import STALL_TIMEOUT, poll, require
from scenarios.harness.destination import Destination, SinkKind, http_sink
from scenarios.harness.ledger import EVENT_HEADER, Hook
from scenarios.harness.node import Node, configuration
from scenarios.harness.senders import HttpSender
from scenarios.harness.servers import start_nginx, start_server
from scenarios.harness.store import StoreKind, create_store
from scenarios.harness.testbed import HOST, Testbed, testbed

# The proxy connects from this address, and the endpoint accepts no other.
PROXY_ADDRESS = "127.0.0.2"
MAX_CONNECTIONS = 2_000
MAX_KIB_PER_IDLE_CONNECTION = 16


async def start_proxy(bed: Testbed) -> str:
    port, config = bed.reserve_port(), bed.directory / "tinyproxy.conf"
    lines = [f"Port {port}", f"Listen {HOST}", f"Bind {PROXY_ADDRESS}"]
    config.write_text("\n".join([*lines, "BasicAuth ann sesame", ""]))
    await start_server(bed, port, "tinyproxy", "-d", "-c", config)
    return f"{HOST}:{port}"


def write_certificates(directory: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(directory / "ca.pem")
    for name, identity in [("server", HOST), ("client", "dispatcher.example")]:
        issued = authority.issue_cert(identity)
        issued.cert_chain_pems[0].write_to_path(directory / f"{name}.pem")
        issued.private_key_pem.write_to_path(directory / f"{name}.key")


async def deliver_through_a_proxy(bed: Testbed) -> None:
    destination = await Destination.start(bed)
    write_certificates(bed.directory)
    tls_port, plain_port = bed.reserve_port(), bed.reserve_port()
    location = f"""location / {{
        allow {PROXY_ADDRESS}; deny all;
        proxy_pass {destination.sink(SinkKind.HTTP)["url"]};
    }}"""
    servers = f"""
        server {{ listen {HOST}:{plain_port}; {location} }}
        server {{
            listen {HOST}:{tls_port} ssl;
            ssl_certificate server.pem; ssl_certificate_key server.key;
            ssl_client_certificate ca.pem; ssl_verify_client on;
            {location}
        }}
    """
    await start_nginx(bed, tls_port, servers)
    address = await start_proxy(bed)

    proxy = {"proxy": f"http://ann:sesame@{address}"}
    roots = {"root_certificates": [str(bed.directory / "ca.pem")]}
    identity = {
        "client_certificate": str(bed.directory / "client.pem"),
        "client_key": str(bed.directory / "client.key"),
    }
    tls = http_sink(f"https://{HOST}:{tls_port}/")
    working = {
        "tls": tls | proxy | roots | identity,
        "plain": http_sink(f"http://{HOST}:{plain_port}/") | proxy,
    }
    # Each lacks one option, and is listed under the error that it must cause.
    failing = {
        "HTTP 403": tls | roots | identity,
        "CONNECT with HTTP 407": working["tls"] | {"proxy": f"http://{address}"},
        "root_certificates": tls | proxy | identity,
        "No required SSL certificate": tls | proxy | roots,
    }
    sinks = working | {f"bad{n}": sink for n, sink in enumerate(failing.values())}
    store = await create_store(bed, StoreKind.SQLITE)
    node = await Node.start(bed, configuration(store.url, **sinks))

    sender = HttpSender(bed, node)
    hooks = [Hook("acme", source) for source in working for _ in range(20)]
    await asyncio.gather(*map(sender.send, hooks))
    await bed.ledger.verify()
    for number, cause in enumerate(failing):
        hook = Hook("acme", f"bad{number}")
        await sender.send(hook)
        async for _ in poll(f"the error `{cause}`"):
            if cause in await node.request("GET", f"/v1/hooks/{hook.stored_id}"):
                break
        require(not hook.has_arrived, f"delivered despite `{cause}`")
    require("sesame" not in node.log.read_text(), "the log has the proxy's password")


async def start_balancer(bed: Testbed, nodes: list[Node]) -> str:
    """Leaves out a node while the file NAME.out exists. It repeats no request."""
    pools = {"all": nodes} | {
        f"without-{out.name}": [node for node in nodes if node is not out]
        for out in nodes
    }
    upstreams = ""
    for name, members in pools.items():
        addresses = (node.ingest_address for node in members)
        servers = "".join(f"server {address} max_fails=0;" for address in addresses)
        upstreams += f"upstream {name} {{ {servers} keepalive 32; }}"
    choice = "".join(
        f"if (-f {bed.directory}/{node.name}.out) {{ set $pool without-{node.name}; }}"
        for node in nodes
    )
    port = bed.reserve_port()
    server = f"""server {{
        listen {HOST}:{port};
        keepalive_requests 1000000;
        set $pool all; {choice}
        location / {{
            proxy_pass http://$pool;
            proxy_http_version 1.1; proxy_set_header Connection "";
            proxy_next_upstream off;
        }}
    }}"""
    await start_nginx(bed, port, upstreams + server)
    return f"http://{HOST}:{port}/webhooks/acme/main"


async def restart_behind_balancer(bed: Testbed, node: Node) -> None:
    out = bed.directory / f"{node.name}.out"
    shutdown = asyncio.create_task(node.shut_down())
    async for _ in poll(f"{node.name} to fail its readiness check"):
        if await node.status("/ready") != 200:
            break
    # A load balancer needs several failed checks.
    await asyncio.sleep(1)
    out.touch()
    await shutdown
    await node.restart()
    out.unlink()


async def restart_three_nodes(bed: Testbed) -> None:
    destination = await Destination.start(bed)
    store = await create_store(bed, StoreKind.POSTGRES)
    config = configuration(store.url, main=destination.sink(SinkKind.HTTP))
    nodes = await Node.start_many(bed, config, 3)
    url = await start_balancer(bed, nodes)
    done = asyncio.Event()

    async def send_without_retries() -> None:
        while not done.is_set():
            hook = Hook("acme")
            bed.ledger.record_send(hook)
            headers = {EVENT_HEADER: hook.event_id}
            async with bed.http.post(url, data=hook.body, headers=headers) as response:
                text = await response.text()
                require(response.status == 201, f"got {response.status}: {text}")
            await asyncio.sleep(0.05)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(8):
            tasks.create_task(send_without_retries())
        for node in nodes:
            await bed.ledger.wait_for_more(50)
            await restart_behind_balancer(bed, node)
        await bed.ledger.wait_for_more(50)
        done.set()
    await bed.ledger.verify()
    print(f"{len(bed.ledger.hooks)} requests, none failed")


async def fill_with_idle_connections(bed: Testbed) -> None:
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    destination = await Destination.start(bed)
    store = await create_store(bed, StoreKind.SQLITE)
    config = configuration(store.url, main=destination.sink(SinkKind.HTTP))
    config["http"] = {"max_connections": MAX_CONNECTIONS}
    node = await Node.start(bed, config)
    await HttpSender(bed, node).send(Hook("acme"))
    await bed.ledger.verify()
    kib, descriptors = node.process_counter("status", "RssAnon"), node.descriptors()

    async def leave_idle() -> None:
        reader, writer = await asyncio.open_connection(HOST, node.ingest_port)
        bed.cleanup.callback(writer.close)
        writer.write(b"GET /health HTTP/1.1\r\nhost: node\r\n\r\n")
        await asyncio.wait_for(reader.readuntil(b"}"), STALL_TIMEOUT)

    for _ in range(2 * MAX_CONNECTIONS // 100):
        await asyncio.gather(*(leave_idle() for _ in range(100)), asyncio.sleep(0.1))
    held = node.descriptors() - descriptors
    require(abs(held - MAX_CONNECTIONS) < 200, f"{held} connections are open")

    # No connection reaches its idle timeout before this request's own timeout.
    hook = Hook("acme")
    bed.ledger.record_send(hook)
    reader, writer = await asyncio.open_connection(HOST, node.ingest_port)
    bed.cleanup.callback(writer.close)
    head = f"POST /webhooks/acme/main HTTP/1.1\r\nhost: node\r\n{EVENT_HEADER}: {hook.event_id}"
    writer.write(f"{head}\r\ncontent-length: {len(hook.body)}\r\n\r\n".encode())
    writer.write(hook.body)
    status = await asyncio.wait_for(reader.readline(), STALL_TIMEOUT)
    require(b" 201 " in status, f"a new sender got {status!r}")
    await bed.ledger.verify()

    each = (node.process_counter("status", "RssAnon") - kib) / MAX_CONNECTIONS
    print(f"{held} idle connections, {each:.1f} KiB each")
    require(each < MAX_KIB_PER_IDLE_CONNECTION, "idle connections use too much memory")


async def main(dispatcher: Path) -> None:
    async def run(check: Callable[[Testbed], Awaitable[None]]) -> None:
        async with testbed(dispatcher) as bed:
            await check(bed)
        print(f"ok: {check.__name__}")

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(run(deliver_through_a_proxy))
        tasks.create_task(run(restart_three_nodes))
        tasks.create_task(run(fill_with_idle_connections))


asyncio.run(main(Path(sys.argv[1]).resolve()))
