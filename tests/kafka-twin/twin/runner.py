"""The command line: selects scenarios, starts the servers, and runs the scenarios one after another."""

import argparse
import importlib
import pkgutil
import random
import secrets
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path
from typing import Any

from harness import Context, Failed, Skipped
from harness.paths import FLOWSTONE

import scenarios

from .batches import install_libraries
from .client import Run
from .comparison import Mapping
from .registry import SCENARIOS, Scenario
from .report import Report
from .servers import KAFKA_3_VERSION, Servers, class_path, start_kafka
from .session import Twin


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Compares the responses of Apache Kafka and of $FLOWSTONE.")
    parser.add_argument("names", nargs="*", metavar="AREA[/SCENARIO]", help="what to run; by default everything")
    parser.add_argument("--seed", type=int, default=1, help="chooses versions and random requests (default 1)")
    parser.add_argument("--short", action="store_true", help="fewer versions, and no slow scenarios")
    parser.add_argument("--list", action="store_true", help="print the names of the scenarios")
    parser.add_argument("--verbose", "-v", action="store_true", help="print every request and both responses")
    parser.add_argument("--keep-kafka", type=Path, metavar="FILE", help="only run Kafka, with its addresses in FILE")
    parser.add_argument("--kafka", type=Path, metavar="FILE", help="use the Kafka that `--keep-kafka FILE` runs")
    return parser.parse_args()


def _select(names: list[str], is_short: bool) -> list[Scenario]:
    areas = {name.partition("/")[0] for name in names}
    for module in pkgutil.iter_modules(scenarios.__path__):
        if not areas or module.name in areas:
            importlib.import_module(f"scenarios.{module.name}")

    def is_named(scenario: Scenario, name: str) -> bool:
        return name in (scenario.name, scenario.name.partition("/")[0])

    for name in names:
        if not any(is_named(scenario, name) for scenario in SCENARIOS):
            sys.exit(f"there is no area or scenario `{name}`; `--list` prints the names")
    named = [it for it in SCENARIOS if not names or any(is_named(it, name) for name in names)]
    return [it for it in named if not (is_short and it.slow)]


def main() -> int:
    options = _options()
    selected = [] if options.keep_kafka else _select(options.names, options.short)
    if options.list:
        print("\n".join(scenario.name for scenario in selected))
        return 0
    # Leaving the context kills the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory, has_passed = Path(tempfile.mkdtemp(prefix="kafka-twin-")), True
    try:
        class_path()
        if any(scenario.kafka_3 for scenario in selected):
            class_path(KAFKA_3_VERSION)
        install_libraries()
        with Context(directory) as context:
            if options.keep_kafka:
                _keep_kafka(context, options.keep_kafka)
            else:
                has_passed = _run_all(context, selected, options)
    except Skipped as reason:
        print(f"SKIPPED: the comparison with Apache Kafka: {reason}")
    except Failed as failure:
        print(f"FAILED: {failure}")
        has_passed = False
    except KeyboardInterrupt:
        shutil.rmtree(directory)
        return 130
    if has_passed:
        shutil.rmtree(directory)
        return 0
    for data in [*directory.glob("*-data"), *directory.glob("*-data-*")]:
        shutil.rmtree(data)
    print(f"The servers' logs are in {directory}")
    return 1


def _keep_kafka(context: Any, file: Path) -> None:
    file.write_text(" ".join(start_kafka(context)))
    context.callback(file.unlink)
    print(f"Kafka runs until this process is stopped. Use it with `--kafka {file}`.", flush=True)
    signal.pause()


def _run_all(context: Any, selected: list[Scenario], options: argparse.Namespace) -> bool:
    if not FLOWSTONE.is_file():
        raise Failed(f"there is no program {FLOWSTONE}; run `cargo build --release`, or set $FLOWSTONE")
    report = Report()
    if current := [it for it in selected if not it.kafka_3]:
        addresses = options.kafka.read_text().split() if options.kafka else start_kafka(context)
        _run_against(Servers(context, addresses), current, report, options)
    if old := [it for it in selected if it.kafka_3]:
        _run_against(Servers(context, start_kafka(context, KAFKA_3_VERSION), KAFKA_3_VERSION), old, report, options)
    return report.finish(is_full=not options.names and not options.short)


def _run_against(servers: Servers, selected: list[Scenario], report: Report, options: argparse.Namespace) -> None:
    report.served |= {(api, version) for api, common in servers.versions.items() for version in common}
    for scenario in selected:
        began, before = time.monotonic(), sum(report.requests.values())
        prefix = f"tw{secrets.token_hex(4)}-"
        seeded = random.Random(f"{options.seed} {scenario.name}")
        _run_one(Run(scenario, servers, report, Mapping(prefix), seeded, options.short, options.verbose))
        servers.delete_kafka_topics(prefix)
        count = sum(report.requests.values()) - before
        print(f"{scenario.name}: {count} requests, {time.monotonic() - began:.1f} s", flush=True)
        servers.flowstone.expect_no_crash()


def _run_one(run: Run) -> None:
    try:
        run.scenario.function(Twin(run))
    except Exception:  # noqa: BLE001
        # After a difference, the rest of a scenario may fail in any way. The other scenarios still run.
        traceback.print_exc(file=sys.stdout)
        run.report.broken.append(run.scenario.name)
    finally:
        for connection in run.connections:
            connection.close()
