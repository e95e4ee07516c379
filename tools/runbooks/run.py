"""Runs the manual's recovery procedures as written, and checks that none lacks a test.

Each test has its own mounts, processes and network, in which only loopback exists.
"""

import argparse
import importlib
import os
import subprocess
import sys
import tempfile
import time
import traceback
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import inventory
from lab import Lab, Programs
from machine import host
from pages import sections
from procedure import PROCEDURES, Text

HERE = Path(__file__).parent
ISOLATED = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
PROGRAMS = ["server", "previous", "mc", "minio"]
LOG_LINES = 25
# The machines of these tests have no program from MinIO. Their `mc` is the server's binary.
WITHOUT_MINIO = ["tests.drives", "tests.nodes"]


def check_inventory() -> bool:
    tested = {name for procedure in PROCEDURES.values() for name in procedure.sections}
    tested.update(inventory.tested_in_rust())
    problems = list(inventory.problems(sections(), tested, inventory.untested()))
    print(*(f"FAIL {problem}" for problem in problems), sep="\n", end="\n" if problems else "")
    own_tests = unittest.TextTestRunner(sys.stdout, verbosity=0).run(unittest.defaultTestLoader.discover(str(HERE)))
    return own_tests.wasSuccessful() and not problems


def run_here(name: str, lab: Lab) -> bool:
    host("ip", "link", "set", "lo", "up")
    procedure = PROCEDURES[name]
    texts = [Text(section) for section in procedure.sections]
    try:
        procedure.test(lab, *texts)
        assert not procedure.unused(texts), f"the test does not run these commands: {procedure.unused(texts)}"
        assert not any("panicked" in node.journal() for node in lab.nodes), "a node panicked"
    except AssertionError:
        traceback.print_exc(file=sys.stdout)
        for node in lab.nodes:
            print(f"The log of {node.folder.name} ends with:", *node.journal().splitlines()[-LOG_LINES:], sep="\n  ")
        return False
    return True


def run_isolated(name: str) -> bool:
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="basalt-runbook-") as folder:
        command = [*ISOLATED, sys.executable, "-B", *sys.argv, "--inside", name, folder]
        result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    verdict = "FAIL" if result.returncode else "PASS"
    print(f"{verdict} {name} ({time.monotonic() - began:.0f} s)\n{result.stdout}", end="", flush=True)
    return result.returncode == 0


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--inventory", action="store_true", help="only check that each procedure has a test")
    parser.add_argument("--only", action="append", help="run the tests whose name contains this")
    parser.add_argument("--jobs", type=int, default=2, help="tests that run at once")
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    for program in PROGRAMS:
        parser.add_argument(f"--{program}", type=Path, required="--inventory" not in sys.argv)
    options = parser.parse_args()
    for file in sorted(HERE.glob("tests/*.py")):
        importlib.import_module(f"tests.{file.stem}")
    if options.inventory:
        return check_inventory()
    if options.inside:
        os.umask(0o022)
        programs = Programs(*(getattr(options, program).resolve() for program in PROGRAMS))
        if PROCEDURES[options.inside[0]].test.__module__ in WITHOUT_MINIO:
            programs.mc = programs.server
        return run_here(options.inside[0], Lab(Path(options.inside[1]), programs))
    names = [name for name in PROCEDURES if any(part in name for part in options.only or [""])]
    if not names:
        parser.error(f"no test matches; choose from {', '.join(PROCEDURES)}")
    with ThreadPoolExecutor(options.jobs) as threads:
        return all(list(threads.map(run_isolated, names)))


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
