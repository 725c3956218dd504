#!/usr/bin/env python3
"""Usage: run_tests.py [PACKAGE/TARGET...] [-- TEST_ARGUMENT...]
       run_tests.py --path PACKAGE/TARGET

Runs several test programs at once. `cargo test` runs them in turn, and most of them mainly wait.

Without a name, runs what `cargo test` runs, including the documentation tests. Named programs, such
as `dispatcher/it` or the pattern `sink-kafka/*`, are built with the features of the whole workspace,
which reuses the artifacts of `cargo test --workspace`. If the variable TEST_PROGRAMS names a file with
the JSON messages of that build, Cargo is not called for them.

Prints the time of each program. The CPU time includes the processes that the program waited for.
Fails if no test is executed, in all or for one of the names. An ignored test is not executed.

--path builds a program and prints its path.
"""

import fnmatch
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# Each of these can use every core. They run in turn and at a lower priority, so that they starve
# neither one another nor the plugins' suites, whose timeouts are short.
CPU_BOUND = {"dispatch-api/it", "dispatcher/dispatcher", "dispatcher/it", "sink-sqs/it"}
OTHERS_AT_ONCE = 2
TOTALS = re.compile(r"\btest result: \S+ (\d+) passed; (\d+) failed")


@dataclass(frozen=True)
class Program:
    name: str
    folder: Path
    command: list[str]


@dataclass(frozen=True)
class Outcome:
    has_passed: bool
    executed_tests: int


def build(cargo_arguments: list[str]) -> list[Program]:
    command = [
        "cargo",
        "test",
        "--quiet",
        "--locked",
        "--no-run",
        "--message-format=json-render-diagnostics",
    ]
    cargo = subprocess.run(
        [*command, *cargo_arguments], cwd=ROOT, stdout=subprocess.PIPE, check=False
    )
    if cargo.returncode != 0:
        sys.exit(cargo.returncode)
    return parse_programs(cargo.stdout)


def parse_programs(cargo_messages: bytes) -> list[Program]:
    programs = []
    for artifact in map(json.loads, cargo_messages.splitlines()):
        if artifact.get("executable") and artifact["profile"]["test"]:
            folder = Path(artifact["manifest_path"]).parent
            target = artifact["target"]
            name = f"{folder.name}/{target['name']}"
            if target["name"] == folder.name and target["kind"] == ["test"]:
                # The package's unit tests already have that name.
                name += "-it"
            programs.append(Program(name, folder, [artifact["executable"]]))
    return sorted(programs, key=lambda program: program.name)


def select(names: list[str]) -> list[Program]:
    if not names:
        return [
            *build([]),
            Program(
                "documentation",
                ROOT,
                ["cargo", "test", "--locked", "--doc", "--no-fail-fast", "--"],
            ),
        ]

    if path := os.environ.get("TEST_PROGRAMS"):
        built = parse_programs(Path(path).read_bytes())
    else:
        built = build(["--workspace"])

    programs = {program.name: program for program in built}
    for name in names:
        if not fnmatch.filter(programs, name):
            sys.exit(
                f"unknown test program `{name}`; expected one of: {', '.join(programs)}"
            )
    return [programs[it] for name in names for it in fnmatch.filter(programs, name)]


def has_tests(program: Program, arguments: list[str]) -> bool:
    return b": test" in subprocess.check_output(
        [*program.command, "--list", *arguments], cwd=program.folder
    )


def run(program: Program, arguments: list[str], is_alone: bool = False) -> Outcome:
    """Prints the output as it appears if the program runs alone, or else at its end, less the passed tests."""
    started = time.monotonic()
    priority = ["nice"] if program.name in CPU_BOUND and not is_alone else []

    # A pipe would stay open as long as any server that a failed test has left behind.
    with (
        tempfile.NamedTemporaryFile() as output,
        open(output.name, errors="replace") as reader,
    ):
        process = subprocess.Popen(
            [*priority, *program.command, *arguments],
            cwd=program.folder,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
        text, ended_pid = "", 0
        while not ended_pid:
            time.sleep(0.1)
            ended_pid, status, usage = os.wait4(process.pid, os.WNOHANG)
            text += (new_text := reader.read())
            if is_alone:
                print(new_text, end="", flush=True)
        process.returncode = os.waitstatus_to_exitcode(status)

    report = (
        f"-- {program.name}: {time.monotonic() - started:.1f} s elapsed; "
        f"CPU {usage.ru_utime:.1f} s user, {usage.ru_stime:.1f} s system\n"
    )
    if not is_alone:
        lines = (line for line in text.splitlines() if not line.endswith(" ... ok"))
        report += "\n".join(lines).strip() + "\n"
    print(report, flush=True)

    executed = sum(int(passed) + int(failed) for passed, failed in TOTALS.findall(text))
    return Outcome(process.returncode == 0, executed)


def run_all(programs: list[Program], arguments: list[str]) -> dict[str, Outcome]:
    """Returns the outcomes by the name of the program."""
    if len(programs) == 1:
        return {programs[0].name: run(programs[0], arguments, is_alone=True)}

    cpu_bound, others = ThreadPoolExecutor(1), ThreadPoolExecutor(OTHERS_AT_ONCE)
    try:
        runs = {}
        for program in programs:
            pool = cpu_bound if program.name in CPU_BOUND else others
            runs[program.name] = pool.submit(run, program, arguments)
        return {name: outcome.result() for name, outcome in runs.items()}
    finally:
        # After Ctrl-C, no further program starts.
        for pool in (cpu_bound, others):
            pool.shutdown(wait=False, cancel_futures=True)


def set_cargo_environment() -> None:
    """Sets the variables that Cargo would set for a test program."""
    config = tomllib.loads((ROOT / ".cargo/config.toml").read_text())
    for variable, entry in config["env"].items():
        keys = entry if isinstance(entry, dict) else {"value": entry}
        if keys.get("force") or variable not in os.environ:
            value = keys["value"]
            os.environ[variable] = str(ROOT / value) if keys.get("relative") else value


def main() -> None:
    words = sys.argv[1:]
    if len(words) == 2 and words[0] == "--path":
        print(*(program.command[0] for program in select(words[1:])))
        return
    split = words.index("--") if "--" in words else len(words)
    names, arguments = words[:split], words[split + 1 :]
    if any(name.startswith("-") for name in names):
        sys.exit(__doc__)

    set_cargo_environment()
    programs = select(names)
    if arguments:
        programs = [program for program in programs if has_tests(program, arguments)]
    if not programs:
        sys.exit(f"no test matches: {' '.join(arguments)}")

    outcomes = run_all(programs, arguments)
    if failed := [name for name, it in outcomes.items() if not it.has_passed]:
        sys.exit(f"failed: {', '.join(failed)}")

    executed = [name for name, it in outcomes.items() if it.executed_tests]
    for name in names or ["*"]:
        if not fnmatch.filter(executed, name) and "--list" not in arguments:
            sys.exit(f"`{name}` executed no test; ignored tests need `-- --ignored`")


if __name__ == "__main__":
    main()
