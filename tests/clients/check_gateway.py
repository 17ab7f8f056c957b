"""The official JavaScript client of IPFS reads public content: `pytest tests/clients/check_gateway.py`. It needs
Node.js and npm, and so is no part of `make test`."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from agentbus.content._cid import Cid
from agentbus.content.gateway import Gateway
from agentbus.content.store import BlockStore
from tests.content.gateway.shelf import add, folder, open_store, piece, raw
from tests.content.gateway.test_server import large

FOLDER = Path(__file__).parents[2] / "build" / "gateway"
"""Ignored by git: node packages, and the program."""
PACKAGES = {
    "private": True,
    "type": "module",
    "dependencies": {"@helia/verified-fetch": "8.0.4", "@ipld/car": "5.5.0"},
}
PROGRAM = """
import { fallbackRouter } from "@helia/fallback-router";
import { trustlessGatewayBlockBroker } from "@helia/trustless-gateway-client";
import { createVerifiedFetch } from "@helia/verified-fetch";
import { CarReader } from "@ipld/car";
import { createHash } from "node:crypto";
import { createHeliaLight } from "helia";

const { GATEWAY, ROOT, SECRET } = process.env;
const router = fallbackRouter({ gateways: [GATEWAY] });
router.capabilities = undefined;  // it is the first choice: without one, Helia 7.1 waits for ever
const helia = await createHeliaLight({  // which asks no public gateways and routers
  blockBrokers: [trustlessGatewayBlockBroker({ allowInsecure: true, allowLocal: true })],
  routers: [router],
}).start();
const get = await createVerifiedFetch(helia);
const told = {};

const read = async (path, options) => Buffer.from(await (await get(`ipfs://${path}`, options)).arrayBuffer());
told.hello = (await read(`${ROOT}/sub/hello.txt`)).toString();
told.large = createHash("sha256").update(await read(`${ROOT}/large`)).digest("hex");
const range = { headers: { Range: "bytes=1048575-1048576" } };
told.range = [...await read(`${ROOT}/large`, range)];
told.entry = (await read(`${ROOT}/many/${"0".repeat(197)}700`)).toString();
told.secret = (await fetch(`${GATEWAY}/ipfs/${SECRET}?format=raw`)).status;  // Helia would ask on and on

const answer = await fetch(`${GATEWAY}/ipfs/${ROOT}/sub?format=car`);
const car = await CarReader.fromBytes(new Uint8Array(await answer.arrayBuffer()));
told.roots = (await car.getRoots()).map(String);
told.blocks = [];
for await (const { cid } of car.blocks()) told.blocks.push(String(cid));
const probe = await fetch(`${GATEWAY}/ipfs/bafkqaaa?format=car`);
told.probe = (await (await CarReader.fromBytes(new Uint8Array(await probe.arrayBuffer()))).getRoots()).map(String);

console.log(JSON.stringify(told));
process.exit();
"""


@pytest.fixture(scope="session", autouse=True)
def packages() -> None:
    """Installs the node packages, unless they are there."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    installed, wanted = FOLDER / "package.json", json.dumps(PACKAGES)
    if installed.exists() and installed.read_text() == wanted:
        return
    shutil.rmtree(FOLDER / "node_modules", ignore_errors=True)
    (FOLDER / "package-lock.json").unlink(missing_ok=True)
    installed.write_text(wanted)
    try:
        subprocess.run(["npm", "install", "--no-audit", "--no-fund", "--loglevel=error"], cwd=FOLDER, check=True)
    except BaseException:
        installed.unlink()
        raise


async def run(store: BlockStore, **variables: object) -> dict[str, Any]:
    """What the program tells that reads from a gateway of this store."""
    (FOLDER / "client.mjs").write_text(PROGRAM)
    async with Gateway(store, port=0) as gateway:
        given = {"GATEWAY": gateway.url, **{name: str(value) for name, value in variables.items()}}
        client = await asyncio.create_subprocess_exec(
            "node", "client.mjs", cwd=FOLDER, env={**os.environ, **given}, stdout=subprocess.PIPE
        )
        try:
            told, _ = await client.communicate()
        finally:
            if client.returncode is None:
                client.kill()
                await client.wait()
    assert client.returncode == 0
    return json.loads(told)


@pytest.mark.timeout(600)
async def test_the_javascript_client_reads_what_is_public(tmp_path: Path) -> None:
    store = open_store(tmp_path)
    many = {f"{place:0200}": piece(b"entry %d" % place) for place in range(1200)}
    sub = folder(**{"hello.txt": piece(b"hello")})
    root = add(store, folder(sub=sub, large=large, many=folder(**many)))
    secret = add(store, piece(b"secret"), public=False)
    told = await run(store, ROOT=root, SECRET=secret)
    store.close()
    listed: list[Cid] = []
    sub(lambda cid, _: listed.append(cid))
    assert told == {
        "hello": "hello",
        "large": sha256(b"".join(bytes([place]) * (1 << 20) for place in range(24))).hexdigest(),
        "range": [0, 1],
        "entry": "entry 700",
        "secret": 404,
        "roots": [str(listed[-1])],
        "blocks": [str(root), str(listed[-1]), str(raw(b"hello"))],
        "probe": ["bafkqaaa"],
    }
