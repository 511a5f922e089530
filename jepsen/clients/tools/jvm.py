"""Starts Java programs with little memory and CPU time."""

JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx384m"]
# Runs a class of Kafka, or one that was compiled against it.
KAFKA = [*JAVA, "-Dorg.slf4j.simpleLogger.showDateTime=true", "-cp", "../kafka:../kafka/*"]
