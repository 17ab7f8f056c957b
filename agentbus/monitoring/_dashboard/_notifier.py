"""Post each new problem once to a webhook.

The keys of the posted problems are kept in a file, so that a restart of the dashboard does not post them again.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from ..._backoff import backoff_s
from ..._file_operations import replace_file
from ...errors import ConfigurationError
from ...observability._terminal_escaping import printable
from ._network import NetworkFacts
from ._problems import Problem

CHECK_S = 1.0
TIMEOUT_S = 10.0
OVER_S = 60.0
"""A problem that returns after this time is a new problem."""
MAX_QUEUED = 1000
SOURCE = "Notifications"


def check_webhook(url: str) -> None:
    """Raise `ConfigurationError` for an invalid URL. The message leaves the URL out, because it may be a secret."""
    with suppress(ValueError):
        parts = urlsplit(url)
        plain = url.isascii() and url.isprintable() and " " not in url and parts.username is None
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and plain:
            return
    raise ConfigurationError("--notify needs a URL without a user name, such as https://example.org/hooks/agentbus")


class WebhookNotifier:
    """Watches the problems for as long as `run` runs.

    Args:
        page_url: The dashboard's address, for the links.
        folder: Where the keys of the posted problems are kept.
    """

    def __init__(
        self, url: str, facts: NetworkFacts, problems: Callable[[], list[Problem]], page_url: str, folder: Path
    ) -> None:
        self._url, self._facts, self._problems, self._page_url = urlsplit(url), facts, problems, page_url
        self._file = folder / f"notified-{hashlib.sha256(url.encode()).hexdigest()[:16]}.json"
        self._posted: dict[str, float] = {}  # when each posted problem was last seen
        self._queued: dict[str, Problem] = {}
        with suppress(OSError, ValueError, TypeError):
            self._posted = dict.fromkeys(json.loads(self._file.read_bytes()), time.time())

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch(), name="dashboard: find new problems")
            tasks.create_task(self._deliver(), name="dashboard: post new problems")

    async def _watch(self) -> None:
        while True:
            await self._facts.watch()
            now_s = time.time()
            for problem in self._problems() if self._facts.settled else ():
                if problem.key in self._posted:
                    self._posted[problem.key] = now_s
                elif len(self._queued) < MAX_QUEUED:
                    self._queued.setdefault(problem.key, problem)
            if not self._facts.settled or self._facts.errors.keys() - {SOURCE}:
                self._posted.update(
                    dict.fromkeys(self._posted, now_s)
                )  # Without facts, no problem is known to be over.
            elif any(now_s - seen_s > OVER_S for seen_s in self._posted.values()):
                self._forget(now_s - OVER_S)
            await asyncio.sleep(CHECK_S)

    def _forget(self, before_s: float) -> None:
        self._posted = {key: seen_s for key, seen_s in self._posted.items() if seen_s >= before_s}
        self._save()

    async def _deliver(self) -> None:
        failures = 0
        while True:
            if not self._queued:
                await asyncio.sleep(CHECK_S / 4)
                continue
            problem = next(iter(self._queued.values()))
            error = await asyncio.to_thread(self._post, self._message(problem))
            problem = self._queued.pop(problem.key)
            if error:
                if not failures:
                    self._facts.node.log.error("a notification failed and will be retried", error=error)
                self._facts.errors[SOURCE] = f"The webhook failed ({error}). The dashboard keeps trying."
                self._queued[problem.key] = problem  # last, so that one rejected message does not block the others
                await asyncio.sleep(backoff_s(failures, 1.0, 60.0))
                failures += 1
                continue
            failures, self._posted[problem.key] = 0, time.time()
            self._facts.errors.pop(SOURCE, None)
            self._save()

    def _save(self) -> None:
        with suppress(OSError):  # Without the file, only a restart posts a problem again.
            replace_file(self._file, json.dumps(list(self._posted)).encode(), sync=False)

    def _message(self, problem: Problem) -> bytes:
        title, error = printable(problem.title[:300]), printable(problem.error)
        link = f"{self._page_url}/?{urlencode({'problem': problem.key[:500]})}"
        # Chat services read <...> in the field `text` as a link or a mention.
        summary = f"{title} ({problem.amount}){f': {error}' * bool(error)}"
        summary = summary.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
        return json.dumps(
            {
                "text": f"{summary}\n{link}",
                "realm": self._facts.realm,
                "kind": problem.key.partition("/")[0],
                "title": title,
                "since": datetime.fromtimestamp(problem.since_s, UTC).isoformat(timespec="seconds"),
                "count": problem.count,
                "error": error,
                "link": link,
            }
        ).encode()

    def _post(self, body: bytes) -> str:
        """Return why the post failed, or an empty string. Redirects are not followed."""
        url = self._url
        connection = (HTTPSConnection if url.scheme == "https" else HTTPConnection)(url.netloc, timeout=TIMEOUT_S)
        try:
            path = (url.path or "/") + f"?{url.query}" * bool(url.query)
            connection.request("POST", path, body, {"Content-Type": "application/json"})
            status = connection.getresponse().status
        except (OSError, HTTPException, UnicodeError) as error:
            return type(error).__name__
        finally:
            connection.close()
        return "" if 200 <= status < 300 else f"status {status}"
