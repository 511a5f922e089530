"""Runs Kafka's clients against three regions. `scripts/kafka.sh` installs them.

The checks mostly wait, so they run at the same time. A check that needs a fault is a generator: it yields the name of
a stage, and goes on when that stage has begun. A stage begins when no check is running.
"""

import os
import signal
import sys
import time
import traceback
from inspect import isgenerator
from threading import Semaphore, Thread

import apps
import changelogs
import durability
import epochs
import exiles
import fences
import groups
import kinds
import logins
import lost
import mirrors
import offsets
import operators
import producers
import purges
import quotas
import records
import recoveries
import residency
import restores
import sizes
import tools
import topics
import tours
from cluster import SOON, Cluster
from world import World

# The longest checks come first.
MODULES = [apps, exiles, residency, recoveries, changelogs, durability]
MODULES += [fences, epochs, lost, restores, purges, sizes, logins, quotas]
MODULES += [groups, operators, offsets, producers, tours, kinds, topics, records, tools, mirrors]
CHECKS = [check for module in MODULES for check in module.CHECKS]
# Number of checks that run at the same time. More would only wait for the two cores of CI.
TURNS = Semaphore(12)


class Run:
    """One check on its way through the stages."""

    def __init__(self, check, world):
        self.name = check.__name__.replace("_", " ")
        self.steps = self.steps_of(check, world)
        self.awaited = "start"
        self.passed = False
        self.seconds = 0

    @staticmethod
    def steps_of(check, world):
        outcome = check(world)
        return (yield from outcome) if isgenerator(outcome) else outcome

    def advance(self):
        with TURNS:
            self.take_step()

    def take_step(self):
        began = time.monotonic()
        self.awaited = None
        try:
            self.awaited = next(self.steps)
        except StopIteration as end:
            self.passed = True
            print(f"ok {self.seconds + time.monotonic() - began:5.1f} s  {self.name}: {end.value}\n", end="")
        except BaseException:
            print(f"FAILED      {self.name}\n{traceback.format_exc()}")
        self.seconds += time.monotonic() - began


def begin(stage, runs):
    threads = [Thread(target=run.advance, daemon=True) for run in runs if run.awaited == stage]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + 10 * SOON
    for thread in threads:
        thread.join(deadline - time.monotonic())


def main(words):
    """Returns the names of the checks that have not passed."""
    checks = [check for check in CHECKS if not words or any(word in check.__name__ for word in words)]
    assert checks, f"no check has one of {words} in its name"
    with Cluster(21300) as cluster:
        cluster.start(*cluster.ports)
        world = World(cluster)
        # A topic can only be created when the regions have found each other.
        world.settle(*world.regions)
        runs = [Run(check, world) for check in checks]
        begin("start", runs)
        begin("all is calm", runs)
        cluster.kill("eu")
        begin("eu is away", runs)
        cluster.start("eu")
        begin("eu is back", runs)
        world.settle(*world.regions)
        begin(apps.STAGE, runs)
        world.eu.anabranch("verify", f"--wait={SOON}")
    return [run.name for run in runs if not run.passed]


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        failed = main(sys.argv[1:])
        print(f"not passed: {', '.join(failed)}" if failed else "all passed, and the regions agree")
    except BaseException:
        traceback.print_exc()
        failed = True
    sys.stdout.flush()
    # The clients of a failed check are still open, and would wait for the nodes.
    os._exit(1 if failed else 0)
