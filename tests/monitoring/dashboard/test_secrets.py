"""The dashboard's token, the webhook's URL, and users' text in a notification."""

import asyncio
import html
import os
import pty
import re
import signal
import sys

import pytest

from agentbus.cli._main import parse
from agentbus.cli.commands._dashboard import _webhook_url
from agentbus.errors import ConfigurationError
from agentbus.monitoring._dashboard._notifier import _for_chat
from tests.cli.commands import end, environment, line, running

COMMAND = ("dashboard", "--url", "memory://secrets", "--port", "0")


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("options", [(), ("--show-token",), ("--json",)])
async def test_token_reaches_a_pipe_only_on_request(tmp_path, options):
    async with running(*COMMAND, *options, env=environment(AGENTBUS_HOME=str(tmp_path))) as process:
        printed = await line(process.stdout) + ("" if options else await line(process.stderr))
        ended = await end(process, signal.SIGTERM)
    file = tmp_path / "dashboard/default/token"
    assert (file.read_text().strip() in printed + ended.out + ended.err) == bool(options)
    assert options or str(file) in printed


@pytest.mark.slow
async def test_token_is_printed_to_a_terminal(tmp_path):
    screen, terminal = pty.openpty()
    variables = environment(AGENTBUS_HOME=str(tmp_path))
    words = (sys.executable, "-m", "agentbus", *COMMAND)
    process = await asyncio.create_subprocess_exec(*words, stdout=terminal, env=variables)
    os.close(terminal)
    try:
        printed = await asyncio.wait_for(asyncio.to_thread(os.read, screen, 4096), 60)
    finally:
        process.terminate()
        await process.wait()
        os.close(screen)
    assert (tmp_path / "dashboard/default/token").read_bytes().strip() in printed


def test_webhook_comes_from_an_option_a_file_or_the_environment(tmp_path, monkeypatch):
    (tmp_path / "hook").write_bytes(b"\xef\xbb\xbfhttps://example.org/file \r\n")
    monkeypatch.setenv("AGENTBUS_NOTIFY", "https://example.org/variable\n")
    given = {"option": ["--notify=https://example.org/option"], "file": [f"--notify-file={tmp_path}/hook"]}
    for source in ("option", "file", "variable"):
        assert _webhook_url(parse(["dashboard", *given.get(source, ())])[1]) == f"https://example.org/{source}"
    (tmp_path / "hook").write_text("https://example.org/für", encoding="cp1252")
    with pytest.raises(ConfigurationError, match="Save it as UTF-8"):
        _webhook_url(parse(["dashboard", *given["file"]])[1])


@pytest.mark.parametrize(
    "text",
    [
        "<!channel> <@U123> <#C123> <https://example.org|pay> #general",
        "@all @channel ~town-square [pay](/login) ![x](//example.org) [a]: /b &#64;here",
        "@everyone @here <@&123> discord.gg/abc </ban:123>",
        "HTTP://10.0.0.1/x www.example.org anna@example.org mailto:anna tel:123",
    ],
)
def test_chat_text_forms_no_mention_or_link_and_stays_readable(text):
    posted = _for_chat(text)
    assert not re.search(r"[<>]|[@~#]\w|\][(:]|[a-zA-Z]:[/\w]|\.[a-z]|&#", posted)
    assert html.unescape(posted).replace("\u200b", "") == text


def test_chat_text_keeps_numbers_and_times():
    text = "Timeout: 1.5 s at 12:30. Run agentbus durable rm orders."
    assert _for_chat(text) == text
