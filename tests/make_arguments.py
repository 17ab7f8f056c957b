"""Reads the Makefile's variable ARGS, which holds arguments for pytest, and decides how the tests are run.

``python -m tests.make_arguments "ARGS"`` prints each of the following keywords if it applies:

* `selection`: The arguments select tests by path or by name, so the selected tests run even if they are slow.
* `serial`: The tests run without worker processes, because workers hide output and take seconds to start.
* `full`: The selection includes tests that are not basic, so it needs the environment .venv.

The Makefile runs this module before it has installed anything, so the module imports only the standard library.
"""

import argparse
import glob
import json
import re
import shlex
import sys
from pathlib import Path

from tests.groups import TESTS, files_at, is_basic

LAST_FAILED = Path(".pytest_cache/v/cache/lastfailed")


def parse(arguments: str) -> tuple[argparse.Namespace, list[str]]:
    """Return the pytest options that affect the classification, and the remaining arguments."""
    parser = argparse.ArgumentParser(prog="ARGS", usage=argparse.SUPPRESS, add_help=False, allow_abbrev=False)
    parser.add_argument("-k", dest="keywords")
    parser.add_argument("--capture")
    parser.add_argument("--lf", "--last-failed", action="store_true")
    parser.add_argument("-s", "--pdb", "--trace", dest="interactive", action="store_true")
    # These flags can precede -k or -s in one argument, as in -xvs.
    parser.add_argument("-l", "-q", "-v", "-x", action="store_true")
    # The values of these options must not be mistaken for paths of tests to run.
    parser.add_argument("--deselect", "--ignore", "--ignore-glob", "-m", "-n", "-r")
    return parser.parse_known_args(shlex.split(arguments))


def paths_in(names: list[str]) -> list[Path]:
    """Return the paths within tests/ that these paths, patterns or test ids refer to."""
    patterns = [name.partition("::")[0] for name in names]
    paths = [Path(match).resolve() for pattern in patterns for match in glob.glob(pattern) or [pattern]]
    return [path for path in paths if path.is_relative_to(TESTS)]


def still_exists(test_id: str) -> bool:
    """Return whether a test is still defined. pytest keeps the failures of renamed and deleted tests in its cache."""
    file, *names = test_id.partition("[")[0].split("::")
    if not names or not Path(file).is_file():
        return Path(file).exists()
    return names[0] in re.findall(r"\w+", Path(file).read_text("utf-8"))


def classify(arguments: str) -> set[str]:
    """Return the keywords that apply to these arguments. The module's docstring explains them."""
    options, remaining = parse(arguments)
    paths = paths_in(remaining)
    if not paths and options.lf and LAST_FAILED.exists():
        paths = paths_in(list(filter(still_exists, json.loads(LAST_FAILED.read_text("utf-8")))))
    if not paths and options.keywords:
        paths = [TESTS]
    if not paths:
        return {"serial"} if options.interactive or options.capture == "no" else set()
    # A mistyped path should not trigger a large installation. pytest reports the mistake in either environment.
    files = [file for path in paths if path.exists() for file in files_at(path)]
    return {"selection", "serial"} if all(map(is_basic, files)) else {"selection", "serial", "full"}


if __name__ == "__main__":
    sys.stdout.write(" ".join(sorted(classify(sys.argv[1]))) + "\n")
