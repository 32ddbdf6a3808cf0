"""Runs tests like `python3 -m unittest`, and adds their times and failures to the report.

verification/test-report.sh describes the directory $TEST_RESULTS.
"""

import os
import re
import shlex
import shutil
import signal
import sys
import tempfile
import time
import unittest
from pathlib import Path

from harness import END_TO_END

RESULTS = Path(os.environ["TEST_RESULTS"])
# What the tests read, besides what run.sh sets.
SETTINGS = ("BELLWETHER_BIN", "SLOW_TESTS", "RABBITMQ_PREFIX")


class TimedResult(unittest.TextTestResult):
    def startTest(self, test: unittest.TestCase) -> None:
        self._began = time.monotonic()
        super().startTest(test)

    def stopTest(self, test: unittest.TestCase) -> None:
        super().stopTest(test)
        with (RESULTS / "times").open("a") as times:
            times.write(f"{time.monotonic() - self._began:.1f} {test.id()}\n")


class TimedRunner(unittest.TextTestRunner):
    def _makeResult(self) -> TimedResult:
        return TimedResult(self.stream, self.descriptions, self.verbosity)


def name_to_repeat(test: unittest.TestCase) -> str:
    """The test, or the class or module whose set-up or import has failed."""
    if fixture := re.fullmatch(r"\w+ \((.+)\)", test.id()):
        return fixture[1]
    # A subtest's id ends with its parameters.
    return test.id().split(" ")[0].removeprefix("unittest.loader._FailedTest.")


def record(name: str, arguments: list[str], traceback: str = "") -> None:
    settings = [f"{key}={os.environ[key]}" for key in SETTINGS if key in os.environ]
    command = ["env", *settings, str(END_TO_END / "run.sh"), *arguments]
    descriptor, _ = tempfile.mkstemp(prefix=os.environ["TEST_STEP"] + "-", dir=RESULTS / "failed")
    with os.fdopen(descriptor, "w") as script:
        script.writelines(f"# {line[:400]}\n" for line in [name, *traceback.splitlines()[-20:]])
        script.write(f"{shlex.join(command)}\n")


def main(arguments: list[str]) -> int:
    logs = tempfile.mkdtemp(prefix=arguments[0][:40] + "-", dir=RESULTS / "logs")
    os.environ["TEST_LOGS"] = logs
    # A background job of a script ignores this signal, which the time limit sends.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        argv = ["unittest", *arguments]
        result = unittest.main(None, argv=argv, testRunner=TimedRunner, exit=False).result
    except KeyboardInterrupt:
        record(f"{' '.join(arguments)} did not end in time", arguments)
        raise
    failed = result.failures + result.errors + [(test, "") for test in result.unexpectedSuccesses]
    for name, traceback in sorted({name_to_repeat(test): text for test, text in failed}.items()):
        record(name, [name], traceback)
    if not failed:
        shutil.rmtree(logs)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
