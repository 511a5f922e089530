"""Performs the steps of one case, and compares their results with the table."""
import json
import time
from subprocess import TimeoutExpired
from typing import Any

from adapter_process import AdapterProcess, NoAnswer
from installations import SOON, Installation

Step = dict[str, Any]
# A busy machine must not end a call.
PATIENT = {"timeout": 60, "attempt_timeout": 30}
SHOWN_CHARACTERS_MAX = 2000


class Failure(Exception):
    """A step that went wrong. The text follows the name of the case."""

    def __init__(self, step: object, wanted: object, came: object) -> None:
        lines = ""
        for label, value in [("step", step), ("wanted", wanted), ("came", came)]:
            text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
            lines += f"\n        {label:8}{text[:SHOWN_CHARACTERS_MAX]}"
        super().__init__(lines)


def fits(wanted: Any, found: Any) -> bool:
    """Compares values. An object may have more keys than wanted, except within `$exactly`."""
    if isinstance(wanted, dict):
        if "$exactly" in wanted:
            return wanted["$exactly"] == found
        return isinstance(found, dict) and all(key in found and fits(wanted[key], found[key]) for key in wanted)
    if isinstance(wanted, list):
        return isinstance(found, list) and len(wanted) == len(found) and all(map(fits, wanted, found))
    return wanted == found and isinstance(wanted, bool) == isinstance(found, bool)


class Case:
    def __init__(self, installation: Installation, adapter: AdapterProcess, without: set[str]) -> None:
        self._installation = installation
        self._adapter = adapter
        self._without = without
        # Missing features of each step that was left out.
        self._left_out: list[set[str]] = []

    def run(self, steps: list[Step]) -> None:
        """Raises `Failure` at the first step that goes wrong."""
        self._installation.reset()
        for number, step in enumerate([{"do": "connect"}, *steps]):
            label = f"{number}: {json.dumps(step, ensure_ascii=False)}"
            try:
                self._perform(step, label)
            except (AssertionError, TimeoutExpired) as error:
                raise Failure(label, "that the runner can do this", str(error)) from None

    def end_adapter(self) -> None:
        try:
            self._adapter.finish(SOON)
        except NoAnswer as problem:
            raise Failure("the end of the input", "exit code 0", str(problem)) from None

    def remarks(self) -> str:
        if not self._left_out:
            return ""
        return f" (steps skipped: {len(self._left_out)}, for {', '.join(sorted(set().union(*self._left_out)))})"

    def _perform(self, step: Step, label: str) -> None:
        name, args, options = step["do"], step.get("args", []), step.get("options", {})
        if lacking := self._without.intersection(step.get("needs", [])):
            if "instead" in step:
                self._perform(step["instead"], label)
            else:
                self._left_out.append(lacking)
        elif name in self._installation.steps:
            self._installation.steps[name](*args, **options)
        elif name == "connect":
            args, options = self._installation.connection(**PATIENT | options)
            self._check(step, args, options, label)
        elif name == "dev" and "dev-store" in self._without:
            of_client = dict(options)
            self._installation.start_dev(of_client.pop("regions"))
            self._perform({"do": "connect", "options": of_client}, label)
        elif name.startswith("store.") and "dev-store" in self._without:
            self._installation.dev.command("remove" if name == "store.seal" else name.removeprefix("store."), *args)
        else:
            self._check(step, args, PATIENT | options if name == "dev" else options, label)

    def _check(self, step: Step, args: list[Any], options: dict[str, Any], label: str) -> None:
        values = [step[key] for key in ("gives", "until") if key in step]
        wanted = step.get("fails") or ({"value": values[0]} if values else {})
        deadline = time.monotonic() + SOON
        while True:
            try:
                result = self._adapter.ask({"do": step["do"], "args": args, "options": options}, SOON)
            except NoAnswer as problem:
                raise Failure(label, wanted or "any value", str(problem)) from None
            # On a busy machine, a short time limit can also end an attempt before it is refused.
            timed_out = result.get("error") in ("Unavailable", "Unknown")
            if ("error" in result) == ("fails" in step) and fits(wanted, result | {"timed_out": timed_out}):
                return
            if "until" not in step or "error" in result or time.monotonic() > deadline:
                raise Failure(label, wanted or "any value", result)
            time.sleep(0.1)
