"""The Java programs around Iceberg, from Maven Central."""

from harness import packages
from harness.paths import SUITE
from systems.support import jvm

VERSION = "1.12.0"
HADOOP = [f"org.apache.hadoop:hadoop-client-{part}:3.5.0" for part in ("api", "runtime")]
CORE = f"org.apache.iceberg:iceberg-core:{VERSION}"
CATALOG = [*jvm.LOGGING, CORE, f"{CORE}:tests", "org.xerial:sqlite-jdbc:3.55.0.0", *HADOOP]
CATALOG += ["org.eclipse.jetty.ee10:jetty-ee10-servlet:12.1.16"]
# Iceberg has no runtime for a Spark after 4.1.
SPARK = ["org.apache.spark:spark-sql_2.13:4.1.4", f"org.apache.iceberg:iceberg-spark-runtime-4.1_2.13:{VERSION}"]
# The Hadoop that this Spark brings does not run on Java 25.
SPARK += HADOOP
SINK = [*jvm.LOGGING, *(f"org.apache.iceberg:iceberg-{part}:{VERSION}" for part in ("kafka-connect", "parquet", "orc"))]
# The sink calls `AppInfoParser`, which Kafka 4.4 has moved.
SINK += ["org.apache.kafka:connect-runtime:4.3.2", *HADOOP]
# Iceberg needs a newer version than Connect brings.
SINK += ["com.fasterxml.jackson.core:jackson-annotations:2.23"]


def program(name: str, artifacts: list[str]) -> str:
    """Compiles a class in `tables/programs`, and returns the class path that runs it."""
    return packages.javac(packages.maven(*artifacts), SUITE / f"tables/programs/{name}.java")
