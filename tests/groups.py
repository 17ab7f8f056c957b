"""The four groups of packages, and the test files that `make test` runs.

`GROUPS` is the only declaration of the groups. Tests check that docs/architecture.md and the docstring of
agentbus/__init__.py match it.

The *basic* tests are the tests of the framework group, and a sample of the tests of most other packages. They need
only the dependency group `test`. They are selected by path, because pytest must import a file to read its marks.

The Makefile uses this module before it has installed anything, so the module imports only the standard library.
"""

from pathlib import Path

TESTS = Path(__file__).resolve().parent

GROUPS = {
    "framework": (
        "declared",
        "wire",
        "messaging",
        "agents",
        "runtime",
        "storage",
        "transports",
        "bidding",
        "entities",
        "membership",
        "aggregation",
        "detection",
        "healing",
        "testing",
        "observability",
        "_concurrency",
        "_lowlevel",
        "_readers",
        "_support",
        "_text",
        "_turns",
    ),
    "operations": ("security", "cli", "monitoring", "load", "demos", "_inspection", "_web"),
    "language models": ("conversations", "gateways"),
    "add-ons": (
        "learning",
        "content",
        "market",
        "hire",
        "votes",
        "ledger",
        "chain",
        "data",
        "tables",
        "sharding",
        "blackboard",
    ),
}

TESTED_IN = {"_turns": "storage", "tables": "data", "wire": "messaging"}
"""Maps each package without its own test folder to the package that uses it and whose tests cover it."""

NEED_EXTRAS = (
    "detection/detectors/test_half_space_trees.py",
    "storage/limits/test_realms.py",
    "support/test_http_errors.py",
    "support/test_outage_errors.py",
    "test_import_cycles.py",
    "test_lazy_names.py",
    "test_public_names.py",
)
"""The framework's test files that are not basic, because they need an extra, such as river, or a development tool."""

SAMPLES = (
    "blackboard/test_codec.py",
    "blackboard/test_crdt.py",
    "cli/test_message_decoding.py",
    "cli/test_times.py",
    "content/test_cid.py",
    "content/test_remove.py",
    "conversations/test_tool_loop.py",
    "data/test_tables_and_terms.py",
    "demos/test_shuttle_dataset_loading.py",
    "demos/test_shuttle_verdict.py",
    "docs/test_architecture.py",
    "hire/test_machine.py",
    "inspection/test_cause_tree.py",
    "learning/test_aggregation_rules.py",
    "ledger/test_deeds.py",
    "ledger/test_recording_rules.py",
    "market/test_model.py",
    "market/test_sealed_auction.py",
    "monitoring/dashboard/test_secrets.py",
    "security/test_guard_unsigned.py",
    "security/test_message_origin.py",
    "sharding/test_ownership.py",
    "votes/test_charter.py",
    "web/test_certificate.py",
    "web/test_server.py",
)
"""The basic test files outside the framework group."""

WITHOUT_SAMPLES = ("chain", "gateways", "load")
"""The packages whose tests all need an extra."""


def folder_of(package: str) -> str:
    """Return the name of the folder in tests/ that tests a package."""
    return TESTED_IN.get(package, package.removeprefix("_"))


FRAMEWORK_FOLDERS = {*map(folder_of, GROUPS["framework"]), "integration"}


def is_basic(file: Path) -> bool:
    """Return whether a test file is basic. The files directly in tests/ belong to the framework group."""
    relative = file.relative_to(TESTS)
    if len(relative.parts) == 1 or relative.parts[0] in FRAMEWORK_FOLDERS:
        return relative.as_posix() not in NEED_EXTRAS
    return relative.as_posix() in SAMPLES


def files_at(path: Path) -> list[Path]:
    """Return the test files that pytest collects for this path."""
    return sorted(path.rglob("test_*.py")) if path.is_dir() else [path]
