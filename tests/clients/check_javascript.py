"""The JavaScript of docs/guides/clients.md and examples/clients/ runs, with the official NATS client: `make clients`.

It needs Node.js and npm, and so is no part of `make test`.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from agentbus import Node
from agentbus.errors import Refused
from tests.cli.commands import agentbus, end, environment, line, line_with, running

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "guides" / "clients.md").read_text()
EXAMPLES = ROOT / "examples" / "clients"
FOLDER = ROOT / "build" / "clients"
"""Ignored by git: node packages, and the programs of the page."""


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)


BOILER, PROGRAM, STREAM = ((EXAMPLES / name).read_text() for name in ("boiler.py", "client.mjs", "stream.mjs"))
FIRST_CLIENT, IDENTITY_CONNECTION = blocks("js")
WEBSOCKET_CONNECTION = """import { headers, wsconnect } from "@nats-io/nats-core";

const nc = await wsconnect({ servers: process.env.SERVER, user: "agentbus", pass: process.env.PASSWORD });
"""
LINES = [
    "answer { room: 'kitchen', celsius: 21.5 }",
    "bucket 16",
    "error 400: climate.Target has no field 'celcius': did you mean 'celsius'? If not, send 'celsius', too",
    "event of boiler { room: 'attic', celsius: 16 }",
    "event of boiler { room: 'kitchen', celsius: 21.5 }",
    "found boiler default.to.boiler.climate-Target",
]
"""What the example prints. An event and an answer may come in either order."""

KNOWN = 'const [boiler, subject] = [{ name: "boiler" }, "default.to.boiler.climate-Target"];'
"""In a realm with identities only operators and observers may look for agents."""


@pytest.fixture(scope="session", autouse=True)
def packages() -> None:
    """Installs the node packages, unless they are there."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    wanted = (Path(__file__).parent / "package.json").read_text()
    installed = FOLDER / "package.json"
    if not installed.exists() or installed.read_text() != wanted:
        shutil.rmtree(FOLDER / "node_modules", ignore_errors=True)
        (FOLDER / "package-lock.json").unlink(missing_ok=True)
        installed.write_text(wanted)
        install = ["npm", "install", "--no-audit", "--no-fund", "--loglevel=error"]
        try:
            subprocess.run(install, cwd=FOLDER, check=True, timeout=170)
        except BaseException:
            installed.unlink()
            raise


def run(program: str, *options: str, **variables: str) -> str:
    """What a JavaScript program prints."""
    path = FOLDER / "client.mjs"
    path.write_text(program)
    done = subprocess.run(
        ["node", *options, path.name],
        cwd=FOLDER,
        env={**os.environ, **variables},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[dict[str, str]]:
    """A server with a websocket, and the page's agent: what the server's command tells."""
    (tmp_path / "boiler.py").write_text(BOILER)
    words = ("server", "--port", "0", "--websocket", "0", "--show-credentials", "--data", str(tmp_path / "data"))
    async with running(*words, "--json") as server:
        told = json.loads(await line(server.stdout))
        variables = environment(AGENTBUS_URL=f"embedded://{tmp_path / 'data'}")
        async with running(
            "run", "boiler:Boiler", "boiler:Stove", "--log-format", "json", cwd=tmp_path, env=variables
        ) as agent:
            await line_with(agent.stderr, "node started")
            yield told


def test_the_client_of_the_page_prints_what_the_page_says(served: dict[str, str]) -> None:
    program = FIRST_CLIENT.replace("127.0.0.1:4222", served["url"])
    assert run(program, PASSWORD=served["password"]) == blocks("text")[0]


def test_the_example_calls_listens_stores_and_reads(served: dict[str, str]) -> None:
    assert sorted(run(PROGRAM, SERVER=served["url"], PASSWORD=served["password"]).splitlines()) == LINES


@pytest.mark.parametrize(
    ("change", "printed"),
    [
        (("", ""), "19\n20\n21\n"),
        (("console.log(celsius)", "{ console.log(celsius); break; }"), "19\n"),
        (("to.stove.", "to.nobody."), "Error: no agent listens\n"),
        (('{ room: "kitchen" }', "{ celcius: 1 }"), "Error: climate.Target has no field 'celcius': did you mean"),
        (("to.stove.", "to.boiler."), "Error: parts are missing\n"),
        (("default.to.stove.climate-Target", "silence"), "Error: no part for 10 ms\n"),
    ],
    ids=["all", "the first", "nobody", "an error", "a whole answer", "silence"],
)
def test_the_parts_of_an_answer_are_read(served: dict[str, str], change: tuple[str, str], printed: str) -> None:
    stream = STREAM.replace(*change) if change[0] else STREAM
    if "silence" in change:
        stream = stream.replace("idle = 10000", "idle = 10").replace("// Yield", "nc.subscribe('silence');\n// Yield")
    stream = stream.replace("for await (const { celsius }", "try {\nfor await (const { celsius }")
    program = stream.replace("await nc.close();", "} catch (error) { console.log(`${error}`); }\nawait nc.close();")
    assert run(program, SERVER=served["url"], PASSWORD=served["password"]).startswith(printed)


def connecting(block: str) -> str:
    """The example with the connection that another block of the page makes."""
    imports, _, made = block.partition("\n\n")
    program = re.sub(r'^import .* from "@nats-io/transport-node";$', lambda _: imports, PROGRAM, flags=re.MULTILINE)
    return re.sub(r"^const nc = .*?^}\);$", lambda _: made.strip(), program, flags=re.DOTALL | re.MULTILINE)


def in_a_page(program: str, url: str) -> str:
    """A program that connects to a realm, over its websocket."""
    program = program.replace("@nats-io/transport-node", "@nats-io/nats-core").replace("connect,", "wsconnect,", 1)
    program = program.replace("await connect(", "await wsconnect(").replace(
        "identity.realm.urls.filter(Boolean)", json.dumps(url)
    )
    return re.sub(r"^  tls: .*\n", "", program, flags=re.MULTILINE)


def test_the_example_works_in_a_web_page(served: dict[str, str]) -> None:
    program = connecting(WEBSOCKET_CONNECTION)
    printed = run(program, "--experimental-websocket", SERVER=served["websocket"], PASSWORD=served["password"])
    assert sorted(printed.splitlines()) == LINES


BROWSER = """
globalThis.prompt = () => process.env.PASSWORD;
globalThis.document = {
  createElement: () => ({ relList: { supports: () => true } }),
  body: { append: (text) => { console.log(text); process.exit(); } },
};
"""
"""What the page uses of a browser."""


def test_the_page_shows_the_answer(served: dict[str, str]) -> None:
    folder = FOLDER / "page"
    folder.mkdir(exist_ok=True)
    page = (EXAMPLES / "index.html").read_text()
    (folder / "index.html").write_text(page.replace("ws://127.0.0.1:8080", served["websocket"]))
    build = ["npx", "vite", "build", "--logLevel=warn", "--emptyOutDir"]
    subprocess.run(build, cwd=folder, check=True, timeout=60)
    (bundle,) = (folder / "dist" / "assets").glob("*.js")
    printed = run(BROWSER + bundle.read_text(), "--experimental-websocket", PASSWORD=served["password"])
    assert printed == "The kitchen is heated to 21.5 °C.\n"


async def test_python_asks_the_agent_in_javascript(served: dict[str, str]) -> None:
    shutil.copy(EXAMPLES / "oven.mjs", FOLDER)
    variables = {**os.environ, "SERVER": served["url"], "PASSWORD": served["password"]}
    oven = await asyncio.create_subprocess_exec("node", "oven.mjs", cwd=FOLDER, env=variables, stdout=subprocess.PIPE)
    types: dict[str, Any] = {"__name__": "page"}
    exec(BOILER, types)
    try:
        await line_with(oven.stdout, "ready")
        async with Node(served["embedded_url"]) as node:
            reply = await node.request(types["Target"](celsius=180), types["Target"], to="oven", plain=True)
            assert reply.celsius == 180
            with pytest.raises(Refused, match="at most"):
                await node.request(types["Target"](celsius=300), types["Target"], to="oven", plain=True)
    finally:
        oven.kill()
        await oven.wait()


async def test_the_example_works_in_a_realm_with_identities(tmp_path: Path) -> None:
    (tmp_path / "boiler.py").write_text(re.sub(r"(@(rpc|on)\(.*)\)", r'\1, unsigned="allow")', BOILER))
    data = str(tmp_path / "plant")
    words = ("--port", "0", "--websocket", "0", "--bucket", "rooms=*", "--data", data, "--json")
    async with running("server", "--secure", *words) as server:
        told = json.loads(await line(server.stdout))
        for node, agents in (("boiler", ("--agent", "boiler", "--agent", "stove")), ("shop", ())):
            identity = str((tmp_path if agents else FOLDER) / f"{node}.id")
            enrolled = await agentbus(
                "identity", "enroll", identity, "--realm-dir", f"{data}/realm", "--node", node, *agents
            )
            assert enrolled.status == 0, enrolled.err
        boiler = (
            "run",
            "boiler:Boiler",
            "boiler:Stove",
            "--identity",
            str(tmp_path / "boiler.id"),
            "--log-format",
            "json",
        )
        async with running(*boiler, cwd=tmp_path) as agent:
            await line_with(agent.stderr, "node started")
            program = re.sub(r"^const boiler = .*\n.*$", KNOWN, connecting(IDENTITY_CONNECTION), flags=re.MULTILINE)
            assert sorted(run(program).splitlines()) == LINES
            connected, _, _ = program.partition("// Find an agent")
            (inbox,) = re.findall(r"``(createInbox\(.*?)``", PAGE)
            stream = STREAM[STREAM.index("// Yield") :].replace("createInbox()", inbox)
            imports = 'import { createInbox } from "@nats-io/transport-node";\n'
            assert run(imports + connected + stream) == "19\n20\n21\n"
            authority = FOLDER / "ca.pem"
            authority.write_text(json.loads((FOLDER / "shop.id").read_text())["realm"]["ca"])
            page = in_a_page(program, told["websocket"]).replace("attic-1", "attic-2")
            printed = run(page, "--experimental-websocket", NODE_EXTRA_CA_CERTS=str(authority))
            assert sorted(printed.splitlines()) == LINES
        await end(server, signal.SIGTERM)
