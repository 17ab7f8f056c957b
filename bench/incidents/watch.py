"""A dashboard, a webhook and a Prometheus with the package's alert rules, as an operator would run them."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, Self

import httpx
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

import agentbus.monitoring
from agentbus._web import WebServer, web_app
from agentbus.testing._nats_cluster import free_ports
from harness.waiting import poll_until

ALERTS = Path(agentbus.monitoring.__file__).with_name("config") / "alerts.yml"


class Watch:
    """Runs inside ``async with``. `link` has the options with which the dashboard connects.

    Attributes:
        posts: The notifications that the webhook has received.
    """

    def __init__(self, folder: Path, *link: object, scrape_s: int = 15) -> None:
        self._folder, self._link, self._scrape_s = folder, link, scrape_s
        self._log = folder / "agents.log"
        self._stack = AsyncExitStack()
        self.posts: list[dict[str, Any]] = []

    async def start(self, *words: object, stdout: int = DEVNULL, stderr: int = DEVNULL) -> Process:
        """Start a program that is killed at the end."""
        environment = {**os.environ, "AGENTBUS_HOME": str(self._folder / "home")}
        process = await asyncio.create_subprocess_exec(*map(str, words), stdout=stdout, stderr=stderr, env=environment)

        async def end() -> None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()

        self._stack.push_async_callback(end)
        return process

    async def run_agents(self, *words: object) -> Process:
        """Start ``agentbus run``, and wait until its node has started."""
        before = self.log().count("node started")
        with self._log.open("ab") as log:
            process = await self.start(
                sys.executable, "-m", "agentbus", "run", *words, *self._link, stderr=log.fileno()
            )
        await poll_until(lambda: self.log().count("node started") > before)
        return process

    def log(self) -> str:
        """Return what the processes of `run_agents` have logged."""
        return self._log.read_text() if self._log.exists() else ""

    async def __aenter__(self) -> Self:
        try:
            await self._start_prometheus(await self._start_dashboard())
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def _start_dashboard(self) -> dict[str, str]:
        async def receive(request: Request) -> Response:
            self.posts.append(await request.json())
            return Response()

        hook = await self._stack.enter_async_context(WebServer(web_app([Route("/", receive, methods=["POST"])])))
        options = (*self._link, "--port", 0, "--json", "--notify", f"{hook.url}/")
        self.dashboard = await self.start(sys.executable, "-m", "agentbus", "dashboard", *options, stdout=PIPE)
        assert self.dashboard.stdout is not None
        printed = json.loads(await self.dashboard.stdout.readline())
        self.page = await self._client(printed["url"])
        await self.page.get(printed["link"])
        return printed

    async def _start_prometheus(self, printed: dict[str, str]) -> None:
        job = {
            "job_name": "agentbus-realm",
            "authorization": {"credentials_file": printed["metrics_token_file"]},
            "static_configs": [{"targets": [printed["url"].removeprefix("http://")]}],
        }
        intervals = dict.fromkeys(("scrape_interval", "evaluation_interval"), f"{self._scrape_s}s")
        config, (port,) = self._folder / "prometheus.yml", free_ports(1)
        config.write_text(json.dumps({"global": intervals, "rule_files": [str(ALERTS)], "scrape_configs": [job]}))
        places = f"--config.file={config}", f"--storage.tsdb.path={self._folder / 'tsdb'}"
        await self.start("prometheus", *places, f"--web.listen-address=127.0.0.1:{port}")
        self._prometheus = await self._client(f"http://127.0.0.1:{port}")
        await poll_until(self._is_scraped, poll_s=0.5)

    async def _client(self, url: str) -> httpx.AsyncClient:
        return await self._stack.enter_async_context(httpx.AsyncClient(base_url=url, trust_env=False, timeout=30))

    async def _is_scraped(self) -> bool:
        with suppress(httpx.HTTPError):
            reply = await self._prometheus.get("/api/v1/query", params={"query": "agentbus_realm_connected"})
            return bool(reply.raise_for_status().json()["data"]["result"])
        return False

    async def problems(self) -> dict[str, Any]:
        """Return the first view of the dashboard."""
        return (await self.page.get("/api/problems")).raise_for_status().json()["view"]

    async def alerts(self) -> list[dict[str, Any]]:
        """Return the alerts that fire."""
        found = (await self._prometheus.get("/api/v1/alerts")).raise_for_status().json()["data"]["alerts"]
        return [each for each in found if each["state"] == "firing"]

    async def shown(self, cause: str) -> bool:
        return any(cause in card["title"] for card in (await self.problems())["problems"])

    async def posted(self, cause: str) -> bool:
        return any(cause in post["title"] for post in self.posts)

    async def alerted(self, cause: str) -> bool:
        return any(cause in alert["annotations"]["summary"] for alert in await self.alerts())
