"""Usage: deploy.py DISPATCHER

Validates the files of examples/deploy against their schemas, and runs their commands and
configurations as local processes. Only addresses and paths are replaced. `worker` must be in the
same directory as DISPATCHER.
"""

import asyncio
import base64
import hmac
import json
import os
import re
import ssl
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import trustme
import yaml
from scenarios.harness.checks import STALL_TIMEOUT, poll, require
from scenarios.harness.destination import Destination, SinkKind
from scenarios.harness.ledger import EVENT_HEADER, Hook
from scenarios.harness.node import Node
from scenarios.harness.options import REPOSITORY
from scenarios.harness.postgres import (
    NODE_ROLE,
    OWNER_ROLE,
    Server,
    connection_url,
    program_directory,
)
from scenarios.harness.servers import start_nginx
from scenarios.harness.testbed import ENVIRONMENT, HOST, Testbed, testbed

DEPLOY = REPOSITORY / "examples/deploy"
DOCKERFILES = [REPOSITORY / "Dockerfile", REPOSITORY / "examples/dispatcher/Dockerfile"]
PROGRAMS = Path(sys.executable).parent
# From docs/deployment.md: a shutdown takes at most this much more than http.drain_delay_ms.
SHUTDOWN_SECONDS = 35
SECRETS = {
    "OWNER_PASSWORD": "password of the owner",
    "NODE_PASSWORD": "the nodes' p@ssword",
    "ADMIN_TOKEN": "token-of-the-operators",
    "CLAIMS_TOKEN": "token-of-the-consumers",
    "GITHUB_SECRET": "secret-of-the-provider",
    "HOOKS_SECRET": "whsec_" + base64.b64encode(b"s" * 32).decode(),
}

Command = Sequence[str | Path]


def run(
    command: Command, variables: dict[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        env=ENVIRONMENT | {"PATH": os.environ["PATH"]} | (variables or {}),
        capture_output=True,
        text=True,
        check=False,
        timeout=STALL_TIMEOUT,
    )


def require_success(command: Command, variables: dict[str, str] | None = None) -> None:
    """A warning is a failure too."""
    result = run(command, variables)
    failure = f"{command} exited with status {result.returncode}: {result.stdout}{result.stderr}"
    require(result.returncode == 0 and not result.stderr, failure)


def replace(text: str, replacements: dict[str, str]) -> str:
    for old, new in replacements.items():
        require(old in text, f"the sample no longer contains `{old}`")
        text = text.replace(old, new)
    return text


def write(bed: Testbed, name: str, text: str) -> Path:
    path = bed.directory / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    return path


def validate(bed: Testbed, validator: Command, files: list[Path], field: str) -> None:
    """Requires that `files` are valid, and that the first is not with `field` misspelled."""
    require_success([*validator, *files])
    typo = field[:-1]
    text = replace(files[0].read_text(), {field: typo})
    result = run([*validator, write(bed, f"misspelled/{files[0].name}", text)])
    output = result.stdout + result.stderr
    is_rejected = result.returncode != 0 and typo in output
    require(is_rejected, f"{validator[0]} did not reject `{typo}`: {output}")


def seconds(duration: str) -> int:
    return int(duration.removesuffix("s"))


def require_time_to_shut_down(config: str, grace_seconds: int) -> None:
    delay = tomllib.loads(config).get("http", {}).get("drain_delay_ms", "5s")
    needed = seconds(delay) + SHUTDOWN_SECONDS
    require(grace_seconds >= needed, f"the grace period must be at least {needed} s")


def require_checked(
    dispatcher: Path, serve: list[str], mount: str, file: Path, env: dict[str, str]
) -> None:
    """Runs `check` with the arguments of `serve`, which must name the file at `mount`."""
    arguments = replace(" ".join(serve), {"serve": "check", mount: str(file)})
    require_success([dispatcher, *arguments.split()], env)


def aws_environment(bed: Testbed) -> dict[str, str]:
    """No sample sends a request to AWS here. If one did, it would reach a closed local port."""
    return {
        "AWS_ENDPOINT_URL": f"http://{HOST}:{bed.reserve_port()}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
    }


def require_health_status(node: Node, expected: int) -> None:
    port = {"HEALTH_PORT": str(node.ingest_port)}
    for dockerfile in DOCKERFILES:
        [command] = re.findall(r"HEALTHCHECK .*\n +CMD (.*)", dockerfile.read_text())
        status = run(json.loads(command), port).returncode
        require(status == expected, f"the HEALTHCHECK of {dockerfile} gave {status}")


async def start_tls_proxy(bed: Testbed, node: Node, authority: trustme.CA) -> str:
    certificate = authority.issue_cert(HOST)
    certificate.cert_chain_pems[0].write_to_path(bed.directory / "fullchain.pem")
    certificate.private_key_pem.write_to_path(bed.directory / "privkey.pem")
    port = bed.reserve_port()
    local = {
        "listen 443": f"listen {HOST}:{port}",
        "/etc/nginx/tls": str(bed.directory),
        "/var/log/nginx": str(bed.directory),
        "resolver 127.0.0.11 valid=5s;": "",
        "dispatcher:4000": node.ingest_address,
    }
    config = replace((DEPLOY / "compose/nginx.conf").read_text(), local)
    await start_nginx(bed, port, config)
    return f"https://{HOST}:{port}"


async def send_through_proxy(bed: Testbed, node: Node) -> None:
    authority, tls = trustme.CA(), ssl.create_default_context()
    authority.configure_trust(tls)
    origin = await start_tls_proxy(bed, node, authority)

    # The largest hook that GitHub sends.
    hook = Hook("default", body=b"{}".rjust(25_000_000))
    bed.ledger.record_send(hook)
    signature = hmac.new(SECRETS["GITHUB_SECRET"].encode(), hook.body, "sha256")
    headers = {
        EVENT_HEADER: hook.event_id,
        "x-hub-signature-256": f"sha256={signature.hexdigest()}",
    }
    url = f"{origin}/webhooks/github?token=hidden"
    async with bed.http.post(url, data=hook.body, headers=headers, ssl=tls) as response:
        require(response.status == 201, f"the proxy returned {response.status}")
    await bed.ledger.verify()

    async with bed.http.get(f"{origin}/ready", ssl=tls) as response:
        require(response.status == 404, "the proxy exposes /ready")
    log = (bed.directory / "access.log").read_text()
    require("/webhooks/github" in log and "hidden" not in log, f"nginx logged {log}")


async def check_compose(bed: Testbed, dispatcher: Path) -> None:
    folder = DEPLOY / "compose"
    validator = [f"{PROGRAMS}/check-jsonschema", "--builtin-schema=vendor.compose-spec"]
    validate(bed, validator, [folder / "compose.yaml"], "stop_grace_period")

    destination = await Destination.start(bed)
    dotenv = SECRETS | {"HOOKS_URL": destination.sink(SinkKind.HTTP)["url"]}
    services = yaml.safe_load((folder / "compose.yaml").read_text())["services"]

    def environment(service: str) -> dict[str, str]:
        return {
            name: re.sub(r"\$\{(\w+):\?}", lambda found: dotenv[found[1]], value)
            for name, value in services[service]["environment"].items()
        }

    service, config = services["dispatcher"], folder / "dispatcher.toml"
    [mount] = service["volumes"]
    variables = environment("dispatcher")
    require_checked(
        dispatcher, service["command"], mount.split(":")[1], config, variables
    )
    require_time_to_shut_down(config.read_text(), seconds(service["stop_grace_period"]))
    # Without both, Docker does not restart a container that it has sent SIGHUP.
    require(service["restart"] == "always", "a reload would turn off restarts")
    for dockerfile in DOCKERFILES:
        has_signal = "\nSTOPSIGNAL SIGTERM\n" in dockerfile.read_text()
        require(has_signal, f"{dockerfile} has no STOPSIGNAL")

    postgres = await Server.empty(bed)
    await postgres.require_password(NODE_ROLE)
    psql = [str(program_directory() / "psql"), "--no-psqlrc", "--set=ON_ERROR_STOP=1"]
    roles = [f"--file={folder}/roles.sql", connection_url(OWNER_ROLE, postgres)]
    require_success([*psql, *roles], environment("postgres"))
    local = {"@postgres:5432": f"@{HOST}:{postgres.port}"}
    schema = replace(" ".join(services["schema"]["command"]), local).split()
    require_success([dispatcher, *schema], environment("schema"))

    bed.node_environment.update(variables)
    local_config = tomllib.loads(replace(config.read_text(), local))
    node = await Node.start(bed, local_config)
    await send_through_proxy(bed, node)

    require_health_status(node, 0)
    await node.kill()
    require_health_status(node, 1)


async def check_ingress_paths(
    bed: Testbed, ingress: Any, backends: dict[str, str]
) -> None:
    [rule] = ingress["spec"]["rules"]
    urls = {
        path["path"]: backends[path["backend"]["service"]["port"]["name"]]
        + path["path"]
        for path in rule["http"]["paths"]
    }
    async with bed.http.post(f"{urls['/webhooks']}/github", json={}) as response:
        require(response.status == 202, f"an unsigned hook got {response.status}")

    claim = "acme/01KDVDNA3V24H36H2NCSVRG000"
    (bed.directory / "claims").mkdir(exist_ok=True)
    write(bed, f"claims/{claim}", "a large body")
    url = f"{urls['/v1/claims']}/{claim}"
    for token, expected in {"wrong": 401, SECRETS["CLAIMS_TOKEN"]: 200}.items():
        headers = {"host": rule["host"], "authorization": f"Bearer {token}"}
        async with bed.http.get(url, headers=headers) as response:
            require(response.status == expected, f"a claim got {response.status}")


async def check_load_balancer(
    bed: Testbed, ingress: Any, origins: dict[int, str], drain_seconds: int
) -> None:
    def setting(name: str) -> str:
        return str(
            ingress["metadata"]["annotations"][f"alb.ingress.kubernetes.io/{name}"]
        )

    url = origins[int(setting("healthcheck-port"))] + setting("healthcheck-path")
    async with bed.http.get(url) as response:
        require(response.status == 200, "the load balancer's health check fails")
    interval = int(setting("healthcheck-interval-seconds"))
    removal = interval * int(setting("unhealthy-threshold-count"))
    require(removal < drain_seconds, "a pod stops before the load balancer removes it")


async def check_kubernetes(bed: Testbed, dispatcher: Path) -> None:
    files = sorted((DEPLOY / "kubernetes").glob("*.yaml"))
    validator = [f"{PROGRAMS}/kubernetes-validate", "--strict"]
    validate(bed, validator, files, "terminationGracePeriodSeconds")

    objects: dict[str, Any] = {
        document["kind"]: document
        for file in files
        for document in yaml.safe_load_all(file.read_text())
    }
    template = objects["Deployment"]["spec"]["template"]
    selectors = [
        objects["Deployment"]["spec"]["selector"]["matchLabels"],
        objects["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"],
        objects["Service"]["spec"]["selector"],
    ]
    for selector in selectors:
        require(
            selector == template["metadata"]["labels"], f"{selector} selects no pod"
        )
    [container] = template["spec"]["containers"]
    [job] = objects["Job"]["spec"]["template"]["spec"]["containers"]
    require(job["image"] == container["image"], "the job has another image")

    [(name, config)] = objects["ConfigMap"]["data"].items()
    [mount] = container["volumeMounts"]
    variables = aws_environment(bed) | SECRETS | {"PGPASSWORD": "unused"}
    variables |= {variable["name"]: variable["value"] for variable in container["env"]}
    path, file = f"{mount['mountPath']}/{name}", write(bed, name, config)
    require_checked(dispatcher, container["args"], path, file, variables)
    require_time_to_shut_down(config, template["spec"]["terminationGracePeriodSeconds"])

    postgres = await Server.empty(bed)
    await postgres.query(f"CREATE ROLE owner LOGIN; CREATE ROLE {NODE_ROLE} LOGIN")
    await postgres.query("CREATE DATABASE hooks OWNER owner")
    local = {"db.example.com": f"{HOST}:{postgres.port}", "verify-full": "disable"}
    require_success([dispatcher, *replace(" ".join(job["args"]), local).split()])

    bed.node_environment.update(variables)
    local["https://sqs.us-east-1.amazonaws.com"] = variables["AWS_ENDPOINT_URL"]
    local_config = tomllib.loads(replace(config, local))
    gateway = local_config["claim_check"]
    require(gateway.get("ip") == "0.0.0.0", "the claim gateway is local to its pod")
    gateway.update(
        ip=HOST, port=bed.reserve_port(), url=f"file://{bed.directory}/claims"
    )
    node = await Node.start(bed, local_config)
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    origins = {
        4000: f"http://{node.ingest_address}",
        4001: f"http://{HOST}:{gateway['port']}",
        4002: node.admin_url,
    }
    backends = {
        port["name"]: origins[ports[port["targetPort"]]]
        for port in objects["Service"]["spec"]["ports"]
    }
    await check_ingress_paths(bed, objects["Ingress"], backends)
    await check_load_balancer(
        bed,
        objects["Ingress"],
        origins,
        seconds(local_config["http"]["drain_delay_ms"]),
    )

    async def passes(probe: str) -> bool:
        request = container[probe]["httpGet"]
        url = origins[ports[request["port"]]] + request["path"]
        async with bed.http.get(url) as response:
            return response.ok

    for probe in ["startupProbe", "readinessProbe", "livenessProbe"]:
        require(await passes(probe), f"the {probe} fails")
    await postgres.crash()
    async for _ in poll("the readinessProbe to fail without a database"):
        if not await passes("readinessProbe"):
            break
    require(await passes("livenessProbe"), "a database outage restarts the pods")
    require_health_status(node, 1)


async def check_systemd(bed: Testbed, dispatcher: Path) -> None:
    folder = DEPLOY / "systemd"
    # `verify` requires that the programs exist.
    local = {"/usr/local/bin": str(dispatcher.parent)}
    units = [
        write(bed, unit.name, replace(unit.read_text(), local))
        for unit in sorted(folder.glob("*.service"))
    ]
    # Without --recursive-errors, an unknown key does not change the exit status.
    validator = ["systemd-analyze", "verify", "--man=no", "--recursive-errors=no"]
    validate(bed, validator, units, "TimeoutStopSec")

    def setting(unit: str, key: str) -> str:
        [value] = re.findall(rf"(?m)^{key}=(.*)$", (folder / unit).read_text())
        return str(value)

    variables = aws_environment(bed) | SECRETS
    config = folder / "dispatcher.toml"
    _, *serve = setting("dispatcher.service", "ExecStart").split()
    require_checked(
        dispatcher, serve, "/etc/dispatcher/dispatcher.toml", config, variables
    )
    grace = seconds(setting("dispatcher.service", "TimeoutStopSec"))
    require_time_to_shut_down(config.read_text(), grace)

    handler = {"/usr/local/bin/handle-hook": "/bin/true"}
    write(bed, "worker.toml", replace((folder / "worker.toml").read_text(), handler))
    local["/etc/dispatcher"] = str(bed.directory)
    worker = replace(setting("worker.service", "ExecStart"), local).split()
    require_success([*worker, "--check"], variables)

    gateway = tomllib.loads(config.read_text())["claim_check"]
    client = tomllib.loads((folder / "worker.toml").read_text())["claim_check"]
    tokens = [entry["token"] for entry in gateway["auth"]["tokens"]]
    require(client["token"] in tokens, "the worker needs a token of the gateway")


async def main(dispatcher: Path) -> None:
    for check in [check_compose, check_kubernetes, check_systemd]:
        async with testbed(dispatcher) as bed:
            await check(bed, dispatcher)
        print(f"ok: {check.__name__}")


asyncio.run(main(Path(sys.argv[1]).resolve()))
