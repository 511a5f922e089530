#!/usr/bin/env python3
"""Checks with real binaries that a node of an earlier release gets nothing that it would misread.

Usage: old-nodes-test.py NEW_BINARY OLD_BINARY 0.1.0|0.2.0

UPGRADE_PORT is the first of 16 ports on loopback.
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "jepsen/clients"))
from regions import SOON, Regions, eventually

PORT = int(os.environ.get("UPGRADE_PORT", "21000"))


class Site(Regions):
    """Regions that are born with the old binary, in the current folder."""

    def __init__(self, new: str, old: str, sizes: dict[str, int], settings: str) -> None:
        super().__init__("old", PORT, sizes=sizes, settings=settings, folder=".", binary=old)
        self.new = new
        self.old = old

    def begin(self) -> None:
        for region in self.ports:
            for node in self.nodes(region):
                self.start_node(region, node)
        self.binary = self.new
        self.says("eu", "append note-1 Before --regions 2", "in 2 regions")

    def restart(self, region: str, node: int, binary: str) -> None:
        if process := self.running.get((region, node)):
            process.terminate()
            process.wait(SOON)
        self.start_node(region, node, binary=binary)
        eventually("the node answers", lambda: self.anabranch(region, "health", node=node).returncode == 0)

    def says(self, region: str, command: str, words: str, node: int = 1) -> None:
        def has_said() -> bool:
            answer = self.anabranch(region, *command.split(), node=node)
            return words in answer.stdout + answer.stderr

        eventually(f"`{command}` says {words}", has_said, pause=0.5)

    def refuses(self, region: str, command: str, words: str, node: int = 1) -> None:
        answer = self.anabranch(region, *command.split(), node=node)
        print(f"{region}-{node}, {command}: {answer.stderr.strip()}")
        assert answer.returncode != 0 and words in answer.stderr, answer


def refuses_later_features(site: Site) -> None:
    delete = "delete note-1 --tombstone"
    site.restart("us", 1, site.new)
    site.says("us", "append probe-1 Probed --regions 2", "in 2 regions")
    site.refuses("us", delete, "of eu")
    leader = site.leader("eu")
    follower = 2 if leader == 1 else 1
    site.restart("eu", follower, site.new)
    site.refuses("eu", delete, f"node {leader} of eu", follower)
    site.restart("eu", 3 - follower, site.new)
    # A new node leads afterwards.
    site.restart("eu", 3, site.old)
    site.says("us", "append probe-1 Probed --regions 2", "in 2 regions")
    site.says("eu", "upgrade status", "node 3 of eu is too old (0.1.0)")
    for region, node in [("eu", 1), ("eu", 2), ("us", 1)]:
        site.refuses(region, delete, "node 3 of eu", node)
    for command in ["retention set --category note --max-events 1", "groups create all --category note", "access assign ann clerks"]:
        site.refuses("eu", command, "node 3 of eu")
    assert site.operate("eu", "regions sign").returncode != 0
    site.restart("eu", 3, site.new)
    site.must("eu", *delete.split())
    eventually("us deletes too", lambda: site.anabranch("us", "delete", "probe-1").returncode == 0)
    eventually("node 3 has deleted", lambda: "Before" not in site.must("eu", "read", "--all", node=3))


def shuts_out_after_finalizing(site: Site) -> None:
    site.restart("eu", 1, site.new)
    site.says("eu", "upgrade finalize", "node 1 of us is too old")
    site.kill("us")
    shutil.copytree("us-1", "before")
    site.restart("us", 1, site.new)
    site.says("eu", "upgrade finalize", "finalized at format")
    site.kill("us")
    shutil.rmtree("us-1")
    shutil.move("before", "us-1")
    site.start_node("us", 1, binary=site.old)
    site.must("eu", "append", "note-1", "After")
    site.says("us", "status", "frame kind")
    held = site.must("us", "read", "--all")
    assert "Before" in held and "After" not in held, held
    site.restart("us", 1, site.new)
    site.says("us", "read --all", "After")

    site.must_operate("eu", "backup create backup")
    site.kill("eu", "us")
    restore = "restore backup --as installation"
    for command in ["recover --as installation", restore]:
        site.must_operate("eu", command)
        assert site.operate("eu", "serve", site.old).returncode != 0
        site.restart("eu", 1, site.new)
        site.says("eu", "read --all", "After")
        site.says("eu", "append note-1 Later", "in 1 region")
        site.says("eu", "upgrade status", "finalized at format")
        site.destroy("eu")
    assert site.operate("eu", restore, site.old).returncode != 0


def main() -> None:
    drills = {
        "0.1.0": (refuses_later_features, {"eu": 3, "us": 1}, ""),
        "0.2.0": (shuts_out_after_finalizing, {"eu": 1, "us": 1}, "access.enabled = false"),
    }
    if len(sys.argv) != 4 or sys.argv[3] not in drills:
        sys.exit(__doc__)
    drill, sizes, settings = drills[sys.argv[3]]
    new, old = (str(Path(binary).resolve()) for binary in sys.argv[1:3])
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        with Site(new, old, sizes, settings) as site:
            site.begin()
            drill(site)
    print("the test has passed")


if __name__ == "__main__":
    main()
