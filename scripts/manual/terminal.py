"""An interactive shell with default options, into which a reader pastes recipes."""

import contextlib
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Self

# Neither reads a startup file. Without a terminal they have no job control, so all
# their programs are in one process group.
SHELLS = {
    "bash": ["bash", "--norc", "--noediting", "-i"],
    "zsh": ["zsh", "--no-rcs", "--no-prompt-sp", "-i"],
}
FAILED = "== a command failed"
FINISHED = "== finished"
TIMEOUT_SECONDS = 60


def require(condition: object, expectation: str) -> None:
    if not condition:
        raise SystemExit(f"expected {expectation}")


def wait_until(condition: Callable[[], object], expectation: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        require(time.monotonic() < deadline, expectation)
        time.sleep(0.05)


class Terminal:
    """Ends its programs on exit, and prints its transcript after a failure."""

    def __init__(self, shell: str, folder: Path) -> None:
        descriptor, log = tempfile.mkstemp(prefix="terminal-")
        self._log = Path(log)
        self._pasted_at = 0
        self._shell = subprocess.Popen(
            SHELLS[shell],
            cwd=folder,
            env={
                "PATH": os.environ["PATH"],
                "HOME": str(folder),
                "AWS_EC2_METADATA_DISABLED": "true",
            },
            stdin=subprocess.PIPE,
            stdout=descriptor,
            stderr=descriptor,
            start_new_session=True,
        )
        os.close(descriptor)
        self._type(f"PS1= PS2=; trap 'echo \"{FAILED}\"' ERR")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._shell.pid, signal.SIGKILL)
        self._shell.communicate()
        if failure:
            print(self._log.read_text(errors="replace"))
        self._log.unlink()

    def _type(self, text: str) -> None:
        assert self._shell.stdin
        self._shell.stdin.write(text.encode() + b"\n")
        self._shell.stdin.flush()

    def _output(self) -> str:
        return self._log.read_bytes()[self._pasted_at :].decode(errors="replace")

    def paste(self, commands: str) -> None:
        self._pasted_at = self._log.stat().st_size
        self._type(commands)

    def wait_for(self, *texts: str) -> str:
        """Returns the output since the last paste, once it has all the texts."""

        def is_shown() -> bool:
            output = self._output()
            require(FAILED not in output, "every command to succeed")
            return all(text in output for text in texts)

        wait_until(is_shown, f"the output {texts}")
        return self._output()

    def run(self, commands: str, *expected: str) -> str:
        """Waits until the commands have succeeded, and checks their output."""
        self.paste(f"{commands}\necho '{FINISHED}'")
        output = self.wait_for(FINISHED)
        for text in expected:
            require(text in output, f"`{text}` from:\n{commands}")
        return output

    def interrupt(self) -> None:
        """Presses Ctrl-C."""
        os.killpg(self._shell.pid, signal.SIGINT)
