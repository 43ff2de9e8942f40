"""Installs, configures and starts Java programs."""

from harness import packages
from harness.clients import KAFKA, LOGGING
from harness.paths import SUITE

# Seconds to wait for a large program to start. On a busy machine this takes minutes.
START_TIMEOUT = 300


def kafka(*modules):
    """Returns the class path of modules of Apache Kafka."""
    return packages.maven(*(f"org.apache.kafka:{module}:{KAFKA}" for module in modules), *LOGGING)


def program(name, class_path):
    """Compiles a class in `systems/programs`, and returns the class path that runs it."""
    return packages.javac(class_path, SUITE / f"systems/programs/{name}.java")


def properties(context, name, settings):
    """Writes a properties file and returns its path."""
    path = context.path(f"{name}.properties")
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return path


def start(context, name, class_path, *arguments, env=None):
    """Starts a JVM. Its temporary files go to the check's directory, because a killed JVM leaves them behind."""
    options = ["-Xmx1g", f"-Djava.io.tmpdir={context.directory}", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
    return context.start(packages.java(class_path, *options, *arguments), name=name, env=env)
