"""Clients of a region that is cut off or sealed get errors that they report."""

from contextlib import closing
from pathlib import Path

from cluster import SOON, Cluster, eventually
from librdkafka import error_of, refused, take
from world import World


def clients_of_a_cut_off_or_sealed_region_get_errors(_: World) -> str:
    log = Path("exile.log")
    with Cluster(21564, "exiles", sizes={"eu": 1, "us": 1, "asia": 1}) as cluster, log.open("w") as output:
        cluster.start(*cluster.ports)
        world = World(cluster)
        eu, us, _asia = world.regions
        world.settle(*world.regions)
        own, other = world.log_topic("own", eu), world.log_topic("other", us)

        def start_eu_with_warnings() -> None:
            cluster.tuning = Cluster.tuning.replace('"error"', '"warn"')
            cluster.start_node("eu", 1, stderr=output)
            cluster.tuning = Cluster.tuning

        cluster.kill(*cluster.ports)
        start_eu_with_warnings()
        refused(lambda: eu.write(other, ["cut off"], client_id="cut-off-shop"), "TOPIC_AUTHORIZATION_FAILED")
        eu.write(own, ["still served"])

        cluster.kill("eu")
        cluster.start("us", "asia")
        cluster.seal("eu", by="us")
        start_eu_with_warnings()
        eventually("eu learns its fate", lambda: "eu: removed" in cluster.anabranch("eu", "status").stdout)
        refused(lambda: eu.write(own, ["sealed"], client_id="sealed-shop"), "TOPIC_AUTHORIZATION_FAILED")
        assert error_of(lambda: eu.producer(transactional_id="sealed").init_transactions(SOON)).fatal()
        with closing(eu.consumer("sealed")) as member:
            member.subscribe([own])
            refused(lambda: take(member, 1), "GROUP_AUTHORIZATION_FAILED")
        refused(lambda: eu.ends(own), "TOPIC_AUTHORIZATION_FAILED")
        refused(lambda: eu.create("new"), "TOPIC_AUTHORIZATION_FAILED")
        eventually("the log names both", lambda: all(name in log.read_text() for name in ["cut-off-shop", "sealed-shop"]))
    return "and the node names them"


CHECKS = [clients_of_a_cut_off_or_sealed_region_get_errors]
