"""The process of an adapter, which answers each line with one line."""
import json
import os
import select
import signal
import time
from contextlib import suppress
from subprocess import PIPE, Popen, TimeoutExpired
from typing import Any


class NoAnswer(Exception):
    """The adapter has ended, is late, or has written something other than a result."""


class AdapterProcess:
    """Starts `command` at the first step, and again at the first step after `close`."""

    def __init__(self, command: list[str], directory: str) -> None:
        self._command = command
        # A DevStore that is killed leaves its files in the directory of the run.
        self._environment = os.environ | {"TMPDIR": directory}
        self._process: Popen[bytes] | None = None

    def ask(self, step: dict[str, Any], within: float) -> dict[str, Any]:
        if not self._process:
            self._process = Popen(self._command, stdin=PIPE, stdout=PIPE, env=self._environment, start_new_session=True)
        # If the adapter has ended, the read below reports it.
        with suppress(BrokenPipeError):
            os.write(self._process.stdin.fileno(), json.dumps(step).encode() + b"\n")
        line = self._line(within)
        with suppress(ValueError):
            result = json.loads(line)
            if isinstance(result, dict) and ("value" in result) != ("error" in result):
                return result
        raise NoAnswer(f"a line that is not a result: {line.decode(errors='replace').strip()}")

    def finish(self, within: float) -> None:
        """Closes the adapter's input. The adapter must then exit with code 0."""
        self._process.stdin.close()
        try:
            if code := self._process.wait(within):
                raise NoAnswer(f"exit code {code}")
        except TimeoutExpired:
            raise NoAnswer(f"no exit within {within} s") from None

    def close(self) -> None:
        """Kills the adapter and the processes that it has started."""
        if self._process:
            with self._process, suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process = None

    def _line(self, within: float) -> bytes:
        deadline = time.monotonic() + within
        output = self._process.stdout.fileno()
        line = b""
        while not line.endswith(b"\n"):
            if not select.select([output], [], [], max(0, deadline - time.monotonic()))[0]:
                raise NoAnswer(f"no answer within {within} s")
            if not (part := os.read(output, 1 << 20)):
                raise NoAnswer("no answer, because the adapter has ended")
            line += part
        return line
