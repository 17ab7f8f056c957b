"""Every path and name of the released versions still works: ``names.txt`` lists each module with what it defines."""

from __future__ import annotations

import importlib
import importlib.util
import inspect
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest
from agentbus.transports.transport import Transport

import agentbus
from agentbus._moved import MOVED
from agentbus.transports.memory import MemoryTransport
from agentbus.transports.nats import NatsTransport

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
NAMES = {
    module: names.split()
    for module, _, names in (line.partition(":") for line in (HERE / "names.txt").read_text().splitlines())
}
DELETED = {"agentbus.messaging.near", "agentbus.messaging.handing", "agentbus.runtime.next_turns"}
"""The internal shortcut for ``memory://``. The in-memory transport runs the same code as NATS."""
PROGRAMS = (
    "bench",
    "bench.blackboard",
    "bench.detection",
    "bench.flood",
    "bench.healing",
    "bench.ledger",
    "bench.load",
    "bench.market",
    "bench.membership",
    "bench.negotiation",
    "bench.security",
    "examples.selfhealing",
    "examples.shuttle",
)
"""What is run by ``python -m``."""


def test_each_released_module_has_its_names() -> None:
    missing = {
        f"{module}.{name}" for module, names in NAMES.items() for name in names if not hasattr(load(module), name)
    }
    assert missing == set()


@pytest.mark.parametrize("kind", [MemoryTransport, NatsTransport])
def test_a_transport_has_coroutine_functions_where_its_interface_has(kind: type) -> None:
    """Mocks and decorators of programs ask for that."""
    wanted = {name for name, _ in inspect.getmembers(Transport, inspect.iscoroutinefunction)}
    assert "store" in wanted
    assert wanted <= {name for name, _ in inspect.getmembers(kind, inspect.iscoroutinefunction)}


def load(path: str) -> object:
    return importlib.import_module(path)


def test_a_module_is_one_object_under_both_paths() -> None:
    assert MOVED
    for old, new in MOVED.items():
        assert load(old) is load(new), old
        spec = load(new).__spec__  # type: ignore[attr-defined]
        assert spec.name == new, "it knows itself by its present path"


def test_each_released_class_is_found_where_a_pickle_names_it() -> None:
    for module, names in NAMES.items():
        for name in names:
            found = getattr(load(module), name)
            if isinstance(found, type):
                assert pickle.loads(f"c{module}\n{name}\n.".encode()) is found


@pytest.mark.parametrize(
    ("commit", "count", "deleted"),
    [
        ("423dd8fd", 828, DELETED),
        ("ea65d06c", 90, set()),
        ("abe12dce", 90, set()),
        ("f4ffef15", 92, set()),
        ("9c994d1a", 92, set()),
    ],
)
def test_each_module_of_a_release_can_be_imported(commit: str, count: int, deleted: set[str]) -> None:
    """A list has the modules of a release that are neither private nor generated."""
    paths = (HERE / f"modules-{commit}.txt").read_text().split()
    assert len(paths) == count
    assert {path for path in paths if not importlib.util.find_spec(path)} == deleted


def test_private_paths_have_entries_only_for_pickles() -> None:
    assert [path for path in MOVED if "._" in path] == ["agentbus.messaging._gather_call"]


@pytest.mark.slow
def test_python_runs_a_module_by_its_released_path() -> None:
    command = [sys.executable, "-m", "agentbus.demos.selfhealing", "--help"]
    assert "usage:" in subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_a_module_that_never_was_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"agentbus\.nowhere"):
        load("agentbus.nowhere")
    with pytest.raises(ImportError, match="no_such_name"):
        exec("from agentbus.transports.nats import no_such_name")


def test_type_checkers_find_each_path_that_pages_and_examples_show() -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.py")]
    imported = re.compile(r"^from (agentbus[\w.]*) import", re.MULTILINE)
    shown = {path for page in pages for path in imported.findall(page.read_text())}
    assert len(shown) > 20
    private = {path for path in shown if re.search(r"\._[a-z]", path)}
    assert private == {"agentbus._moved"}, "Only the table of moved examples imports a private module."
    shown |= {*(HERE / "shown-paths.txt").read_text().split()}
    root = Path(agentbus.__file__).parents[1]
    for path in shown:
        place = root.joinpath(*path.split("."))
        assert any(file.exists() for file in (Path(f"{place}.py"), Path(f"{place}.pyi"), place / "__init__.py")), path


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_released_program_runs(program: str) -> None:
    command = [sys.executable, "-W", "error::RuntimeWarning", "-m", program, "--help"]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    assert "usage:" in ended.stdout


def test_pickles_find_the_public_values_of_a_private_module_that_has_moved():
    assert pickle.loads(b"cagentbus.messaging._gather_call\nReply\n.") is agentbus.Reply
    assert pickle.loads(b"cagentbus.messaging._gather_call\nReplies\n.") is agentbus.Replies
