"""Runs one part of `scripts/tools.sh` against a new installation. The script downloads and builds the tools."""

import os
import signal
import sys
import time
import traceback
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "kafka"))
import connect
import kurrentdb
import mirror
import streams
from installation import Installation

FIRST_PORT = 24100
PARTS = {
    "streams": streams.check,
    "connect": connect.check,
    "mirror": mirror.check,
    "kurrentdb-java": kurrentdb.java,
    "kurrentdb-go": kurrentdb.go,
}


def passes(part: str) -> bool:
    began = time.monotonic()
    try:
        with Installation(FIRST_PORT) as installation:
            installation.start(*installation.ports)
            installation.settle()
            said = PARTS[part](installation)
            installation.must("eu", "verify", "--wait=60")
    except Exception:
        print(f"FAILED      {part}\n{traceback.format_exc()}")
        return False
    print(f"ok {time.monotonic() - began:5.1f} s  {part}: {said}")
    return True


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    (name,) = sys.argv[1:]
    passed = passes(name)
    sys.stdout.flush()
    # The clients of a failed part are still open, and would wait for the nodes.
    os._exit(0 if passed else 1)
