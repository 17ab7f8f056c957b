"""A pytest plugin: ``--folder-times`` prints how long the tests of each folder took."""

from collections import Counter
from pathlib import PurePosixPath


class FolderTimes:
    """Adds up the durations of setups, calls and teardowns, from all worker processes."""

    def __init__(self):
        self._durations_s = Counter()
        self._tests = Counter()

    def pytest_runtest_logreport(self, report):
        file = PurePosixPath(report.nodeid.partition("::")[0])
        folder = "/".join(file.parent.parts[:2])
        self._durations_s[folder] += report.duration
        if report.when == "setup":
            self._tests[folder] += 1

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.section("time of each folder, summed over all workers")
        for folder, duration_s in self._durations_s.most_common():
            terminalreporter.line(f"{duration_s:7.1f} s {self._tests[folder]:6} tests  {folder}")


def pytest_addoption(parser):
    parser.addoption("--folder-times", action="store_true", help="print how long the tests of each folder took")


def pytest_configure(config):
    if config.getoption("--folder-times"):
        config.pluginmanager.register(FolderTimes())
