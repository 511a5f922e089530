"""Runs the applications through the faults of a seed, and judges them. All files are in the current folder."""

import argparse
import os
import random
import shutil
import signal
import sys
import time
from collections import Counter
from threading import Event

import troubles
from instance import COMMANDS, PINNED, Instance
from judge import OUTPUTS, PARTITIONS, Loss, complaints, longest_pause
from webhooks import Webhooks
from world import PASSWORD, REGIONS, SOON, World, eventually

FAULTS = ["loss", "rollback", "freeze", "one_way_cut", "deployment"]
# Longest pause of requests that need nothing of the failed region, in seconds.
PAUSE_LIMITS = {"kill": 2, "freeze": 5}
# Longest pause of the other users in a trouble.
TROUBLE_LIMIT = 5


class Drill:
    def __init__(self, world: World, kinds: list[str], seed: int) -> None:
        self.world = world
        self.kinds = kinds
        self.dice = random.Random(seed)
        self.instances = [Instance(world, kind, region, seed) for kind in kinds for region in REGIONS]
        self.webhooks = Webhooks(world, "pythonorder") if "python" in kinds else None
        self.troubles = troubles.Troubles(world)
        # Home of all ledgers and topics.
        self.home = self.dice.choice(REGIONS)
        self.groups = ["billing"]
        self.losses: list[Loss] = []
        # Fault, its region, whether that was the home, and the time until the next step.
        self.outages: list[tuple[str, str, bool, float, float]] = []
        self.began = time.monotonic()

    def say(self, text: str) -> None:
        print(f"{time.strftime('%T')} {time.monotonic() - self.began:4.0f} s  {text}", flush=True)

    def check_alive(self) -> None:
        for each in self.instances:
            assert not each.has_crashed, f"{each} has ended:\n{each.log.read_text()[-1500:]}"
        for (region, _), node in self.world.running.items():
            assert node.poll() is None, f"the node of {region} has ended"

    def work(self, seconds: float) -> None:
        time.sleep(seconds)
        self.check_alive()

    def await_service(self) -> None:
        """Waits until all customers are served again."""
        since = time.monotonic()
        while waiting := [str(each) for each in self.instances if not each.is_served_since(since)]:
            assert time.monotonic() < since + SOON, f"these do not serve their customers: {', '.join(waiting)}"
            for each in self.instances:
                each.is_yielding = str(each) not in waiting
            self.work(0.2)
        for each in self.instances:
            each.is_yielding = False

    def open(self) -> None:
        world = self.world
        world.start(*REGIONS)
        world.accept_conflicts()
        world.add_users()
        for kind in self.kinds:
            if kind == "kafka":
                for name, partitions in PARTITIONS.items():
                    safely = [] if name == "order" else ["--min-regions", "2"]
                    world.insist(self.home, "kafka", "create", kind + name, f"--partitions={partitions}", *safely)
            else:
                homed = "kurrentdb*" if kind == "kurrentdb" else f"{kind}ledger*"
                world.insist(self.home, "homes", "declare", homed, self.home, "--wait")
        # The first copy of an application creates its group, so the group's home is lost together with the others.
        for each in self.instances:
            if each.name == self.home:
                each.start(each.name, self.groups)

        def has_groups() -> bool:
            self.check_alive()
            listed = world.must(self.home, "groups", "list")
            return all(f"{kind}billing" in listed for kind in self.kinds)

        eventually("the groups exist", has_groups, pause=0.5)
        for each in self.instances:
            if each.name != self.home:
                each.start(each.name, self.groups)
        if self.webhooks:
            self.webhooks.start(self.home)
        self.say(f"the applications run; their home is {self.home}")

    def move_pinned(self, name: str, to: str) -> None:
        for each in self.instances:
            if each.kind in PINNED and each.name == name and each.region != to:
                each.start(to, self.groups)

    def mark_safe(self, region: str) -> float:
        """Returns a moment before which all writes of a region have reached the others."""
        moment = time.monotonic()
        self.world.insist(region, "append", "mark-1", "Marked", "--regions", "3")
        return moment

    def outage(self, fault: str, region: str, seconds: float) -> None:
        self.say(f"{fault} {region}")
        began = time.monotonic()
        (self.world.kill if fault == "kill" else self.world.freeze)(region)
        self.work(seconds)
        self.outages.append((fault, region, region == self.home, began, time.monotonic()))

    def cut(self, region: str) -> None:
        self.say(f"cut {region}")
        self.world.cut(region)

    def renew(self, region: str, successor: str) -> None:
        self.say(f"renew {region} in {successor}")
        self.world.insist(successor, "regions", "rebuild", region, "--fire-timers", "--within", "60", operator=True)
        self.world.start(region)
        self.move_pinned(region, region)

    def loss(self) -> None:
        world = self.world
        region = self.dice.choice([self.home, self.home, *REGIONS])
        successor = self.dice.choice(world.others(region))
        is_recovered = self.dice.random() < 0.75
        began = self.mark_safe(region)
        self.cut(region)
        has_applied = Event()
        self.troubles.begin(successor, troubles.stranded, region, has_applied)
        self.work(self.dice.uniform(2, 6))
        has_applied.wait(SOON)
        self.outage("kill", region, 4)
        self.losses.append(Loss(region, began, time.monotonic(), region == self.home, is_recovered))
        self.troubles.finish()
        self.say(f"seal {region} in {successor}")
        world.insist(successor, "regions", "remove", region, "--fire-timers", operator=True)
        self.home = successor if region == self.home else self.home
        self.move_pinned(region, successor)
        world.heal()
        self.await_service()
        if is_recovered:
            self.say(f"recover {region}")
            world.start_node(region, 1)
            world.insist(successor, "regions", "recover-events", "--from", world.endpoint(region), "--user", "root")
        world.guests.add(region)
        world.destroy(region)
        world.start_node(region, 1)
        self.renew(region, successor)

    def rollback(self) -> None:
        world = self.world
        region = self.dice.choice(REGIONS)
        successor = self.dice.choice(world.others(region))
        self.say(f"take a snapshot of {region}")
        world.freeze(region)
        shutil.copytree(f"{region}-1", "snapshot")
        world.thaw(region)
        self.work(2)
        began = self.mark_safe(region)
        if self.dice.random() < 0.5:
            self.cut(region)
            self.work(2)
        self.outage("kill", region, 3)
        self.losses.append(Loss(region, began, time.monotonic(), region == self.home, is_recovered=False))
        self.say(f"start {region} from the snapshot")
        shutil.rmtree(f"{region}-1")
        shutil.move("snapshot", f"{region}-1")
        world.heal()
        world.start_node(region, 1)
        self.work(2)
        self.renew(region, successor)
        self.home = successor if region == self.home else self.home

    def freeze(self) -> None:
        region = self.dice.choice(REGIONS)
        for trouble in (troubles.poison, troubles.limit, troubles.outage, troubles.retype):
            self.troubles.begin(self.world.others(region)[0], trouble)
        self.outage("freeze", region, 8)
        self.world.thaw(region)

    def one_way_cut(self) -> None:
        region = self.dice.choice(REGIONS)
        is_mute = self.dice.random() < 0.5
        self.say(f"drop all packets {'from' if is_mute else 'to'} {region}")
        self.world.cut(region, sending=is_mute, receiving=not is_mute)
        for trouble in (troubles.frozen, troubles.forget):
            self.troubles.begin(self.world.others(region)[0], trouble)
        self.work(6)
        self.world.heal()

    def deployment(self) -> None:
        self.cut(self.dice.choice(REGIONS))
        self.say("deploy a version with a new group")
        self.groups = list(OUTPUTS)
        for each in self.instances:
            each.start(each.region, self.groups)
        self.work(10)
        self.world.heal()

    def run(self, faults: list[str]) -> None:
        closing = Event()
        customers = [thread for each in self.instances for thread in each.customers(closing)]
        self.await_service()
        for fault in self.dice.sample(faults, len(faults)):
            getattr(self, fault)()
            self.await_service()
            self.troubles.finish()
            self.say("all customers are served")
        closing.set()
        eventually("all requests are answered", lambda: not any(thread.is_alive() for thread in customers))

    def judge(self) -> list[str]:
        """Returns the complaints that are left once the applications have had time to catch up."""
        deadline = time.monotonic() + 2 * SOON
        while True:
            found: dict[str, list[str]] = {}
            for kind in self.kinds:
                copies = [each for each in self.instances if each.kind == kind]
                for region in REGIONS:
                    for complaint in complaints(self.world, region, copies, self.groups, self.losses):
                        found.setdefault(f"{kind}: {complaint}", []).append(region)
            for region in REGIONS if self.webhooks else ():
                for complaint in self.webhooks.complaints(region):
                    found.setdefault(f"webhook: {complaint}", []).append(region)
            self.check_alive()
            if not found or time.monotonic() > deadline:
                return [f"{complaint} (read in {', '.join(regions)})" for complaint, regions in found.items()]
            time.sleep(2)

    def report(self) -> bool:
        """Prints the answers and the pauses of each application. Returns true if all pauses are within their limits."""
        is_timely = True
        for kind in self.kinds:
            copies = [each for each in self.instances if each.kind == kind]
            for wish in ("order", "transfer"):
                outcomes = Counter(request.outcome for each in copies for request in each.asked(wish))
                print(f"{kind}: {wish}s:", ", ".join(f"{outcomes[one]} {one}" for one in sorted(outcomes)))
            for fault, region, was_home, began, ended in self.outages:
                free = [each.asked("browse") for each in copies if kind not in PINNED]
                if kind not in PINNED or not was_home:
                    free += [each.asked("order") for each in copies if not each.orders_in(region, began)]
                if free:
                    pause = max(longest_pause(requests, began, ended) for requests in free)
                    is_late = pause > PAUSE_LIMITS[fault]
                    is_timely &= not is_late
                    remark = f", which is above {PAUSE_LIMITS[fault]} s" if is_late else ""
                    print(f"{kind}: paused for {pause:.1f} s after the {fault} of {region}{remark}")
        for name, pause in self.troubles.pauses.items():
            is_timely &= pause <= TROUBLE_LIMIT
            remark = f", which is above {TROUBLE_LIMIT} s" if pause > TROUBLE_LIMIT else ""
            print(f"{name}: the other users paused for {pause:.1f} s{remark}")
        return is_timely


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/drill.sh")
    parser.add_argument("--seed", type=int, default=1, help="chooses the order of the faults, and their regions")
    parser.add_argument("--apps", nargs="+", choices=list(COMMANDS), default=list(COMMANDS))
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--port", type=int, default=22100, help="first of 24 ports")
    parser.add_argument("--timed", action="store_true", help="also fail if a pause is above its limit")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    os.environ["ANABRANCH_PASSWORD"] = PASSWORD
    with World(options.port) as world:
        drill = Drill(world, options.apps, options.seed)
        try:
            drill.open()
            drill.run(options.faults)
            wrong = drill.judge()
        finally:
            if drill.webhooks:
                drill.webhooks.stop()
            for each in drill.instances:
                each.stop()
                each.save_requests()
    if not drill.report() and options.timed:
        wrong.append("a pause is above its limit")
    for complaint in wrong:
        print("WRONG", complaint)
    drill.say(f"seed {options.seed} {'fails' if wrong else 'holds'}")
    sys.exit(bool(wrong))


main()
