"""PYTHONPATH=.ci python3 -m unittest runner.tests"""

import io
import json
import os
import re
import subprocess
import tempfile
import unittest
from contextlib import redirect_stdout
from pathlib import Path

from . import output, prerequisites, results
from .execution import Execution
from .plan import DIRECTORY, Plan, Stage
from .results import Status

STAGES = """
case $0 in
stage_locks*) mkdir "$TARGET/lock" && sleep 0.3 && rmdir "$TARGET/lock" ;;
stage_cargo)
    mkdir "$TARGET/lock" && sleep 0.5 && rmdir "$TARGET/lock" && echo '  Running unittests src/lib.rs' &&
        timeout 60 sh -c 'until [ -e "$TARGET/locks.log" ]; do sleep 0.1; done' ;;
stage_fails) exit 1 ;;
stage_skips) echo '== SKIPPED: no reason that is listed' ;;
stage_test) echo 'test a ... ignored, needs PostgreSQL' ;;
stage_build) mkdir -p "$TARGET/debug/.fingerprint/a" && touch "$TARGET"/debug/.fingerprint/a/{lib,bin}.json ;;
esac
"""


def totals(ignored: int) -> str:
    return f"test result: ok. 1 passed; 0 failed; {ignored} ignored; 0 measured\n"


def start_order(stages: list[Stage]) -> list[str]:
    """Runs stages that must all pass."""
    with tempfile.TemporaryDirectory() as name, redirect_stdout(io.StringIO()) as log:
        command = ["env", f"TARGET={name}", "bash", "-c", STAGES]
        *_, ended = Execution(command, Path(name), Path(name)).run(stages)
    assert results.verdict(ended) == Status.PASSED, log.getvalue()
    return re.findall(r"==== (\w+) has started", log.getvalue())


def shell(script: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["bash", "-euo", "pipefail", "-c", script],
        cwd=DIRECTORY.parent,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )


def fake_test_program(path: Path, passed: int, failed: int) -> str:
    """Writes the program, and returns Cargo's message about it."""
    result = f"test result: ok. {passed} passed; {failed} failed; 1 ignored"
    path.write_text(f"#!/bin/sh\necho '{result}'\nexit {failed}\n")
    path.chmod(0o755)
    return json.dumps(
        {
            "executable": str(path),
            "profile": {"test": True},
            "manifest_path": str(path.with_name("Cargo.toml")),
            "target": {"name": path.name},
        }
    )


class Tests(unittest.TestCase):
    def test_every_form_of_a_skip_is_counted(self) -> None:
        cases = {
            "test a ... ok\n" + totals(0): {},
            "test a ... ignored, needs x\n" + totals(1): {"needs x": 1},
            "test m::a    ... ignored (a (b))\n" + totals(1): {"a (b)": 1},
            "test a ... ignored\n" + totals(1): {"a gives no reason": 1},
            ".ii\n" + totals(2): {output.UNNAMED: 2},
            "== SKIPPED: no engine\n": {"no engine": 1},
        }
        for text, expected in cases.items():
            self.assertEqual(dict(output.skips(text)), expected, text)

    def test_the_plan_names_only_what_exists(self) -> None:
        script = (DIRECTORY / "stage.sh").read_text()
        known: list[str] = []
        for stage in Plan.load().stages:
            self.assertLessEqual(set(stage.after), set(known), stage.name)
            self.assertLessEqual(set(stage.needs), set(prerequisites.load()))
            known.append(stage.name)
        self.assertCountEqual(
            known, re.findall(r"^stage_(\w+)\(\)", script, re.MULTILINE)
        )

    def test_a_stage_brings_the_builds_that_it_needs(self) -> None:
        selected = [stage.name for stage in Plan.load().select(["upgrade"])]
        self.assertEqual(selected, ["programs", "baseline", "upgrade"])

    def test_the_full_tier_includes_the_default_one(self) -> None:
        plan = Plan.load()
        default, full = (
            {stage.name for stage in plan.select([group])}
            for group in ("default", "full")
        )
        self.assertLess(default, full)
        self.assertEqual((plan.is_full(default), plan.is_full(full)), (False, True))

    def test_a_failure_or_an_unlisted_skip_fails_and_is_resumed(self) -> None:
        stages = [
            Stage("build", "", is_build=True),
            Stage("fails", "", after=["build"]),
            Stage("blocked", "", after=["fails"]),
            Stage("skips", "", after=["build"]),
            Stage("test", "", after=["build"]),
        ]
        with tempfile.TemporaryDirectory() as name, redirect_stdout(io.StringIO()):
            folder = Path(name)
            command = ["env", f"TARGET={folder}", "bash", "-c", STAGES]
            *_, ended = Execution(command, folder, folder).run(stages)
            results.store(ended, folder / "results.json")
            resumed = results.carried_over(results.load(folder / "results.json"))

        statuses = {name: result.status for name, result in ended.items()}
        self.assertEqual(
            statuses,
            {
                "build": Status.PASSED,
                "fails": Status.FAILED,
                "blocked": Status.UNFINISHED,
                "skips": Status.FAILED,
                "test": Status.PASSED,
            },
        )
        self.assertEqual(ended["build"].compiled_units, 2)
        self.assertEqual(sum(ended["test"].skips.values()), 1)
        self.assertEqual(results.verdict(ended), Status.FAILED)
        self.assertEqual(list(resumed), ["build", "test"])
        self.assertEqual(results.verdict(resumed), Status.PASSED_IN_PARTS)

    def test_no_stage_runs_beside_an_exclusive_one(self) -> None:
        for exclusive in range(2):
            stages = [
                Stage(f"locks{it}", "", is_exclusive=it == exclusive) for it in range(2)
            ]
            self.assertEqual(start_order(stages), ["locks0", "locks1"])

    def test_no_stage_overtakes_an_exclusive_one(self) -> None:
        stages = [Stage("a", ""), Stage("b", "", is_exclusive=True), Stage("c", "")]
        self.assertEqual(start_order(stages), ["a", "b", "c"])

    def test_a_build_waits_for_cargo_but_not_for_its_tests(self) -> None:
        stages = [
            Stage("lint", ""),
            Stage("cargo", "", is_exclusive=True, calls_cargo=True),
            Stage("locks", "", is_build=True),
            Stage("locks_last", "", calls_cargo=True),
        ]
        self.assertEqual(start_order(stages), ["lint", "cargo", "locks", "locks_last"])

    def test_a_failed_step_fails_the_stage_and_hides_no_other(self) -> None:
        failing = ["false", "false | cat", "(false; true)", "a=$(false)", "(fail no)"]
        for command in ["true", *failing]:
            ran = shell(f"""
                source scripts/lib/ci.sh
                stage() {{ step first; {command}; step second; true; }}
                keep_going; stage; report_failures
            """)
            self.assertIn("== second", ran.stdout, command)
            self.assertEqual(
                (ran.returncode, re.findall("FAILED: (.*)", ran.stderr)),
                (1, ["first"]) if command in failing else (0, []),
                command,
            )

    def test_each_name_of_run_tests_must_execute_a_test(self) -> None:
        # The names, the number of programs that run, and the error.
        cases = [
            ("'*/ok_passes'", 1, ""),
            ("'*/ok_*'", 2, ""),
            ("'*/ok_ignores'", 1, "executed no test"),
            ("'*/ok_passes' '*/ok_ignores'", 2, "executed no test"),
            ("'*'", 3, "failed: "),
        ]
        with tempfile.TemporaryDirectory() as name:
            messages = [
                fake_test_program(Path(name, "fails"), passed=0, failed=1),
                fake_test_program(Path(name, "ok_ignores"), passed=0, failed=0),
                fake_test_program(Path(name, "ok_passes"), passed=1, failed=0),
            ]
            listing = Path(name, "programs.json")
            listing.write_text("\n".join(messages))

            for names, programs, error in cases:
                ran = shell(f"scripts/run_tests.py {names}", TEST_PROGRAMS=str(listing))
                self.assertEqual(ran.returncode, 1 if error else 0, names)
                self.assertIn(error, ran.stderr, names)
                self.assertEqual(ran.stdout.count("; CPU "), programs, names)
