"""Downloads Kafka, and runs brokers that sync before they acknowledge."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent
JARS = HERE.parents[1] / "target/peers/kafka"
JAVA = ["java", "-cp", f"{JARS}/*", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
# The heap and the collector are those of Kafka's start script. The heap is touched at the start, so that no turn pays
# for it. Compiler threads never end, so that their CPU time can be read.
BROKER_FLAGS = [
    "-Xms1G",
    "-Xmx1G",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+AlwaysPreTouch",
    "-XX:-UseDynamicNumberOfCompilerThreads",
]
CLUSTER_ID = "AnabranchBenchmarkAAAA"


def download() -> str:
    """Fetches the jars of pom.xml, and returns the version of Kafka."""
    # Jars of another version must not stay in the class path.
    shutil.rmtree(JARS, ignore_errors=True)
    maven = ["mvn", "--quiet", "--batch-mode", "--strict-checksums", "--file", str(HERE / "pom.xml")]
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"
    subprocess.run([*maven, goal, f"-DoutputDirectory={JARS}"], check=True, stdout=sys.stderr)
    return next(JARS.glob("kafka_2.13-*.jar")).stem.removeprefix("kafka_2.13-")


def properties(node: int, ports: range, data: Path) -> str:
    """Returns the settings of a broker. It serves clients on `ports[node]`, and is a controller on the next port."""
    voters = ",".join(f"{voter}@127.0.0.1:{port + 1}" for voter, port in enumerate(ports))
    return f"""
        process.roles=broker,controller
        node.id={node}
        controller.quorum.voters={voters}
        controller.listener.names=CONTROLLER
        listeners=PLAINTEXT://127.0.0.1:{ports[node]},CONTROLLER://127.0.0.1:{ports[node] + 1}
        log.dirs={data}
        log.flush.interval.messages=1
        default.replication.factor={len(ports)}
        min.insync.replicas={len(ports) // 2 + 1}
    """


@contextmanager
def brokers(folder: Path, nodes: int, first_port: int) -> Iterator[tuple[list[str], list[int]]]:
    """Starts the brokers of one cluster. Yields their addresses and process ids before they serve."""
    ports = range(first_port, first_port + 2 * nodes, 2)
    folder.mkdir()
    with ExitStack() as stack:
        pids = []
        for node in range(nodes):
            config = folder / f"{node}.properties"
            config.write_text(properties(node, ports, folder / str(node)))
            format_storage = ["kafka.tools.StorageTool", "format", "--cluster-id", CLUSTER_ID, "--config", str(config)]
            subprocess.run([*JAVA, *format_storage], check=True, stdout=subprocess.DEVNULL)
            serve = [*JAVA, *BROKER_FLAGS, "kafka.Kafka", str(config)]
            process = stack.enter_context(subprocess.Popen(serve, stdout=sys.stderr))
            stack.callback(process.kill)
            pids.append(process.pid)
        yield [f"127.0.0.1:{port}" for port in ports], pids
