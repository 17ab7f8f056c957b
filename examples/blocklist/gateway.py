"""A gateway counts failed logins, publishes the counts, and decides by itself which addresses to block."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress

from agentbus import Agent, Context, Message, every, on, rpc
from agentbus.errors import NotConnected

WINDOW_S = 60.0
BLOCK_S = 600.0
LOCAL_THRESHOLD = 10
SHARED_THRESHOLD = 20
MAX_LIARS = 3
MAX_REPORTED = 1000
"""A report holds only this many addresses, those with the most failures."""


class Login(Message, package="examples.blocklist"):
    address: str
    correct: bool


class Verdict(Message, package="examples.blocklist"):
    blocked: bool


class Report(Message, package="examples.blocklist"):
    """The failures of each address in the minute before the Unix time `at`."""

    failures: dict[str, int]
    at: float


def trimmed_sum(counts: Iterable[int]) -> int:
    """Add the counts without the highest ones. Liars cannot raise this sum above the sum of the honest counts."""
    return sum(sorted(counts)[:-MAX_LIARS])


class Gateway(Agent):
    """Blocks an address for its own count of failures, or for the counts of the gateways named in `trusted`."""

    def __init__(self, trusted: Collection[str]) -> None:
        self.trusted = trusted
        self.failures: list[tuple[float, str]] = []
        self.counts: Counter[str] = Counter()
        self.reports: dict[str, tuple[float, dict[str, int]]] = {}
        self.blocked_at: dict[str, float] = {}

    @rpc(Login, Verdict)
    async def log_in(self, login: Login, ctx: Context) -> Verdict:
        now = ctx.clock()
        if login.address in self.blocked_at:
            return Verdict(blocked=True)
        if not login.correct:
            self.failures.append((now, login.address))
            self.counts[login.address] += 1
            if self.counts[login.address] >= LOCAL_THRESHOLD:
                self.blocked_at[login.address] = now
        return Verdict(blocked=False)

    @every(0.25)
    async def report(self, ctx: Context) -> None:
        self.expire(ctx.clock())
        with suppress(NotConnected):  # The next report replaces this one.
            await ctx.publish(Report(failures=self.claimed_counts(), at=ctx.clock()))

    @on(Report)
    async def receive(self, report: Report, ctx: Context) -> None:
        if ctx.sender not in self.trusted:
            return
        now = ctx.clock()
        # A report from the future must not stay valid for longer than a minute.
        self.reports[ctx.sender] = min(now, report.at), dict(report.failures)
        recent = [failures for at, failures in self.reports.values() if now - at <= WINDOW_S]
        for address in report.failures:
            if trimmed_sum(max(0, failures.get(address, 0)) for failures in recent) >= SHARED_THRESHOLD:
                self.blocked_at.setdefault(address, now)

    def claimed_counts(self) -> dict[str, int]:
        return dict(self.counts.most_common(MAX_REPORTED))

    def expire(self, now: float) -> None:
        """Drop the failures that are older than a minute, and the blocks that are over."""
        self.failures = [(at, address) for at, address in self.failures if now - at <= WINDOW_S]
        self.counts = Counter(address for _, address in self.failures)
        self.blocked_at = {address: at for address, at in self.blocked_at.items() if now - at < BLOCK_S}
