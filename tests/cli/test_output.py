"""What commands print of text from other machines, and the commands that they suggest."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, rpc
from agentbus.cli import _output as output
from agentbus.cli._error_output import report
from agentbus.cli.commands._proto._export import write_protos
from agentbus.errors import AgentBusError, ConfigurationError
from agentbus.security._nkeys import read_private
from agentbus.transports.embedded._file_lock import make_private
from tests.cli.commands import agentbus, environment, finish, start
from tests.text.test_terminal_escaping import HARMLESS, HOSTILE


class Parrot(Agent):
    @rpc(StringValue, StringValue)
    async def repeat(self, said: StringValue, ctx: Context) -> StringValue:
        if said.value == "fail":
            raise RuntimeError(f"[/bold] {HOSTILE} {HARMLESS}")
        return said


def is_safe(text):
    return not any(each in text for each in "\x1b\x9b\x7f\u202e")


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(("options", "encoding"), [((), "utf-8"), (("--json",), "utf-8"), ((), "ascii")])
async def test_call_prints_valid_json_with_the_same_text(server, realm, options, encoding):
    text = HARMLESS + HOSTILE
    async with Node(server.url, realm=realm, agents=[Parrot()]):
        words = ("call", "parrot", "repeat", json.dumps(text), "--url", server.url, "--realm", realm, *options)
        done = await finish(await start("-m", "agentbus", *words, env=environment(PYTHONIOENCODING=encoding)))
    assert json.loads(done.out) == text
    assert is_safe(done.out)


@pytest.mark.parametrize("words", [("call", "--debug"), ("load", "--rate", "20", "--duration", "0.2")])
async def test_an_agents_error_passes_the_filter(server, realm, words):
    async with Node(server.url, realm=realm, agents=[Parrot()]):
        done = await agentbus(words[0], "parrot", "repeat", '"fail"', *words[1:], "--url", server.url, "--realm", realm)
    assert "[/bold] a\\x1b[2J" in done.out + done.err
    assert is_safe(done.out + done.err)


def test_a_table_quotes_a_name_that_needs_escapes():
    table = output.plain_table(("NAME",), [(HARMLESS,), ("a\x1bb\n",)])
    assert table.split("\n") == ["NAME", HARMLESS, "$'a\\x1bb\\n'"]
    assert output.plain_table(("REASON",), [("a\x1bb\nc",)]) == "REASON\na\\x1bb c"


def test_an_error_keeps_the_spaces_of_a_name(capsys):
    report(ConfigurationError("first line\n  run cd 'a  b\u202fc'"), as_json=False)
    assert capsys.readouterr().err == "error: ConfigurationError: first line run cd 'a  b\u202fc'\n"


@pytest.mark.parametrize(("check", "make"), [(read_private, Path.touch), (make_private, Path.mkdir)])
def test_a_suggested_chmod_names_the_path(tmp_path, check, make):
    path = tmp_path / "Ann's files"
    make(path)
    path.chmod(0o755)
    with pytest.raises(AgentBusError) as raised:
        check(path)
    command = str(raised.value).partition("chmod ")[2].rstrip("`")
    assert shlex.split(command)[1:] == [str(path)]


@pytest.mark.parametrize("name", ["../outside.proto", "{folder}/outside.proto"])
def test_an_agents_proto_file_stays_in_the_output_folder(tmp_path, name):
    with pytest.raises(ConfigurationError, match="outside of --out"):
        write_protos([FileDescriptorProto(name=name.format(folder=tmp_path))], tmp_path / "out")
    assert list(tmp_path.iterdir()) == []
