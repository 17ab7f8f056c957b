"""Each feature works on Windows, or fails with a remedy."""

from __future__ import annotations

import os
import sys
from importlib import import_module
from pathlib import Path

import pytest

import agentbus
from agentbus import Agent, Context, Message, Node, rpc
from agentbus._support._file_operations import open_locked, replace_file, sync_tree
from agentbus._text._terminal_escaping import shell_command
from agentbus.cli._main import COMMANDS, main
from agentbus.errors import AgentBusError, ConfigurationError, ContentFailed
from agentbus.ledger import Ed25519, Folder, Kind, Ledger, Record
from agentbus.security import KeyPair


class Blob(Message, package="windows"):
    data: bytes


class Worker(Agent):
    @rpc(Blob, Blob)
    async def work(self, blob: Blob, ctx: Context) -> Blob:
        if blob.data == b"process":
            await ctx.work(os.getpid, process=True)
        if blob.data == b"content":
            await ctx.content.put(b"bytes")
        return Blob(data=bytes(3 << 20) if blob.data == b"large reply" else await ctx.work(blob.data.upper))


def test_every_module_can_be_imported_unless_it_needs_a_missing_extra() -> None:
    package, missing = Path(agentbus.__file__).parent, set()
    assert package.is_relative_to(sys.prefix)
    for file in package.rglob("*.py"):
        parts = file.relative_to(package.parent).with_suffix("").parts
        if "__main__" not in parts and "project" not in parts:
            try:
                import_module(".".join(parts).removesuffix(".__init__"))
            except (ModuleNotFoundError, ConfigurationError) as error:
                missing.add(getattr(error.__cause__ or error.__context__ or error, "name", None))
    assert not missing & {*sys.stdlib_module_names, "uvloop"}


def test_every_command_has_its_help() -> None:
    assert {main([name, "--help"]) for name in COMMANDS} == {0}


@pytest.mark.parametrize(
    "words", ["server", "content add file", "run --workers 2 a:B", "demo heal", "demo learn", "demo team"]
)
def test_a_missing_command_names_the_remedy(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(words.split()) in (1, 2)
    assert "WSL" in capsys.readouterr().err


def test_json_in_single_quotes_gets_the_form_for_cmd(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["call", "greeter", "greet", "'{name:", "world}'"]) == 2
    assert "cmd.exe" in capsys.readouterr().err


def test_a_new_project_shows_commands_for_cmd(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["new", str(tmp_path / "my project")]) == 0
    assert not set(capsys.readouterr().out) & set("'#")


def test_suggested_commands_quote_paths_for_cmd() -> None:
    assert shell_command(r"C:\a", r"C:\a b", "a&b") == r'C:\a "C:\a b" "a&b"'


async def test_missing_features_name_the_remedy_and_the_node_continues() -> None:
    async with Node("memory://", agents=[Worker()]) as node:
        for data in (b"process", b"content", b"large reply", bytes(3 << 20)):
            with pytest.raises(AgentBusError, match=r"not available on Windows.*WSL"):
                await node.request(Blob(data=data), Blob, timeout_s=60)
        for durable in (False, True):
            with pytest.raises(ContentFailed, match="Send smaller messages"):
                await node.publish(Blob(data=bytes(3 << 20)), durable=durable)
        assert (await node.request(Blob(data=b"thread"), Blob, timeout_s=60)).data == b"THREAD"


async def test_an_audit_log_stores_bytes_that_text_mode_would_change(tmp_path: Path) -> None:
    key, numbers = Ed25519("shop.example/log"), []
    for _ in range(2):
        ledger = Ledger(Folder(tmp_path / "log"), key, witnesses={})
        async with Node("memory://", agents={"ledger": ledger}):
            record = Record(at_us=0, kind=Kind.DECIDED, agent="till", type="shop.rule")
            numbers.append(await ledger.append(record, b"\n\r\n\x1a"))
    assert numbers[1] > numbers[0]


def test_a_secret_that_everybody_can_read_is_refused(tmp_path: Path) -> None:
    key = KeyPair.create()
    key.save(tmp_path / "private")
    assert KeyPair.load(tmp_path / "private") == key
    (tmp_path / "public").write_text(key.reveal_seed())  # Under Wine, the umask lets everybody read it.
    with pytest.raises(ConfigurationError, match=r"by others\. Run: icacls"):
        KeyPair.load(tmp_path / "public")


def test_locks_exclude_other_holders_but_not_readers(tmp_path: Path) -> None:
    path = tmp_path / "lock"
    replace_file(path, b"a\nb")
    for holder in [open_locked(path, shared=True), open_locked(path, shared=True)]:
        assert open_locked(path) is None
        os.close(holder)
    holder = open_locked(path)
    assert open_locked(path, shared=True) is None
    assert path.read_bytes() == b"a\nb"
    sync_tree(tmp_path)
    os.close(holder)
