"""Post each new problem once to a webhook, and on request also its end.

The posted problems are kept in a file, so that a restart of the dashboard does not post them again. A problem that is
the effect of another problem is not posted, unless it outlasts its cause.
"""

from __future__ import annotations

import asyncio
import hashlib
import html
import json
import re
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, cast
from urllib.parse import urlencode, urlsplit

from ..._concurrency._backoff import backoff_s
from ..._inspection._problem_definitions import DEFINITIONS
from ..._inspection._problem_tracking import Problem
from ..._support._file_operations import replace_file
from ..._text._secret_masking import mask_credentials
from ..._text._terminal_escaping import printable
from ...errors import ConfigurationError
from ._network import NetworkFacts

Message = dict[str, Any]

CHECK_S = 1.0
TIMEOUT_S = 10.0
OVER_S = 60.0
"""A problem that returns after this time is a new problem."""
MAX_QUEUED = 1000
SOURCE = "Notifications"
_CHAT_SYNTAX = re.compile(
    r"""
      [@~\#] (?=\S)                           # @here, ~channel, #channel
    | \] (?=[(\[:])                           # Markdown's links, images and link definitions
    | : (?=[^\s\d]) | (?<=[^\W\d]) : (?=\d)   # a URL's scheme, but not a time
    | [.\u3002] (?=[^\W\d])                   # a domain without a scheme, but not a number
    """,
    re.VERBOSE,
)


def check_webhook(url: str) -> None:
    """Raise `ConfigurationError` for an invalid URL. The message leaves the URL out, because it may be a secret."""
    with suppress(ValueError):
        parts = urlsplit(url)
        plain = url.isascii() and url.isprintable() and " " not in url and parts.username is None
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and plain:
            return
    raise ConfigurationError("the webhook needs a URL without a user name, such as https://example.org/hooks/agentbus")


class WebhookNotifier:
    """Watches the problems for as long as `run` runs.

    Args:
        page_url: The dashboard's address, for the links.
        folder: Where the posted problems are kept.
        resolved: Whether to post the end of a problem.
    """

    def __init__(
        self,
        url: str,
        facts: NetworkFacts,
        problems: Callable[[], list[Problem]],
        page_url: str,
        folder: Path,
        *,
        resolved: bool,
    ) -> None:
        self._url, self._facts, self._problems, self._page_url = urlsplit(url), facts, problems, page_url
        self._resolved = resolved
        self._file = folder / f"notified-{hashlib.sha256(url.encode()).hexdigest()[:16]}.json"
        self._posted: dict[str, Message | None] = {}  # None if the stored file is a plain list of keys
        self._queued: dict[str, Message] = {}
        with suppress(OSError, ValueError, TypeError):
            stored: Any = json.loads(self._file.read_bytes())
            self._posted = cast("dict[str, Any]", stored) if isinstance(stored, dict) else dict.fromkeys(stored)
        self._seen_s = dict.fromkeys(self._posted, time.time())  # when each posted or queued problem was last seen

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch(), name="dashboard: find new problems")
            tasks.create_task(self._deliver(), name="dashboard: post new problems")

    async def _watch(self) -> None:
        while True:
            await self._facts.watch()
            problems, now_s, connected = self._problems(), time.time(), self._facts.node.transport.connected
            for problem in problems if self._facts.polled else ():
                if problem.key in self._seen_s:
                    self._seen_s[problem.key] = now_s
                    if self._has_grown(problem):
                        self._queued[problem.key] = self._message(problem, problems)
                elif problem.reported and (keys := self._same_failures(problem.key)):
                    self._seen_s.update(dict.fromkeys(keys, now_s))
                elif problem.reported and len(self._queued) < MAX_QUEUED:
                    self._queued[problem.key], self._seen_s[problem.key] = self._message(problem, problems), now_s
            for key, seen_s in list(self._seen_s.items()):
                definition = DEFINITIONS.get(key.partition("/")[0])
                if not connected or (definition and definition.source and not self._facts.has_read(definition.source)):
                    self._seen_s[key] = now_s  # Without its facts, a problem is not known to be over.
                elif now_s - seen_s > OVER_S and key in self._posted and key not in self._queued:
                    self._end(key)
            await asyncio.sleep(CHECK_S)

    def _same_failures(self, key: str) -> list[str]:
        """Return the posted keys that cover all failed nodes of a problem. Polls and gossip find them in any order."""
        nodes = _failed_nodes(key)
        keys = [each for each in self._seen_s if nodes & _failed_nodes(each)] if nodes else []
        return [] if nodes.difference(*map(_failed_nodes, keys)) else keys

    def _has_grown(self, problem: Problem) -> bool:
        posted = self._posted.get(problem.key)
        if problem.key in self._queued or not isinstance(posted, dict) or _failed_nodes(problem.key):
            return False
        is_worse = problem.escalations not in (0, posted.get("escalations"))
        return is_worse or posted.get("scope", "") != problem.scope

    def _end(self, key: str) -> None:
        if self._resolved and isinstance(posted := self._posted[key], dict):
            self._queued[key] = posted | {"status": "resolved", "text": _for_chat(f"Resolved: {posted.get('title')}")}
        else:
            del self._posted[key], self._seen_s[key]
            self._save()

    async def _deliver(self) -> None:
        """Each post has its own pauses, so that a post that the webhook refuses does not delay the others."""
        retries: dict[str, tuple[float, int]] = {}  # the time of the next attempt, and the number of failures
        while True:
            key = min(self._queued, key=lambda each: retries.get(each, (0.0, 0)), default="")
            due_s, failures = retries.get(key, (0.0, 0))
            if not key or due_s > time.monotonic():
                await asyncio.sleep(CHECK_S / 4)
                continue
            message = self._queued[key]
            if error := await asyncio.to_thread(self._post, json.dumps(message).encode()):
                if not retries:
                    self._facts.node.log.error("a notification failed and will be retried", error=error)
                self._facts.errors[SOURCE] = f"The webhook failed ({error}). The dashboard keeps trying."
                retries[key] = time.monotonic() + backoff_s(failures, 1.0, 60.0), failures + 1
                continue
            self._posted[key] = self._queued.pop(key)
            if message["status"] == "resolved":
                del self._posted[key], self._seen_s[key]
            retries.pop(key, None)
            if not retries:
                self._facts.errors.pop(SOURCE, None)
            self._save()

    def _save(self) -> None:
        with suppress(OSError):  # Without the file, only a restart posts a problem again.
            replace_file(self._file, json.dumps(self._posted).encode(), sync=False)

    def _message(self, problem: Problem, problems: list[Problem]) -> Message:
        error, remedy = printable(mask_credentials(problem.error)), printable(problem.remedy)
        link = f"{self._page_url}/?{urlencode({'problem': problem.key[:500]})}"
        cause = next((printable(each.title[:300]) for each in problems if each.key == problem.cause), "")
        summary = printable(problem.summary[:400]) + f": {error}" * bool(error) + f"\nCause: {cause}" * bool(cause)
        return {
            "text": f"{_for_chat(summary)}\n{_for_chat(remedy)}\n{link}",
            "realm": self._facts.realm,
            "kind": problem.kind,
            "title": printable(problem.title[:300]),
            "since": datetime.fromtimestamp(problem.since_s, UTC).isoformat(timespec="seconds"),
            "count": problem.count,
            "error": error,
            "link": link,
            "status": "firing",
            "key": printable(problem.key[:500]),
            "cause": cause,
            "explanation": problem.definition.explanation,
            "remedy": remedy,
            **({"scope": problem.scope, "escalations": problem.escalations} if problem.scope else {}),
        }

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


def _failed_nodes(key: str) -> set[str]:
    kind, _, names = key.rpartition("/")
    return set(names.split(", ")) if kind in ("vanished", "incident/failed") else set()


def _for_chat(text: str) -> str:
    """Keep a string from forming a mention or a link in Slack, Mattermost or Discord.

    Escaping disables the forms in angle brackets. The services have no common escape for the other forms, so a
    zero-width space splits them.
    """
    return html.escape(_CHAT_SYNTAX.sub("\\g<0>\u200b", text), quote=False)
