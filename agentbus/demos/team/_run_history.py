"""Record which worker answers each subtask, which answers are interrupted, and which worker takes over."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from agentbus import AgentBusError, Context
from agentbus.bidding._awarded_jobs import Deal
from agentbus.conversations import Part

from ._agents import Subtask

type Kind = Literal["worker", "words", "event", "trouble"]


class Paragraph(NamedTuple):
    """A paragraph below a subtask."""

    kind: Kind
    text: str


@dataclass(slots=True)
class WorkerStatus:
    """The state and the totals of one worker.

    Attributes:
        state: the state of its process.
        answered: the skills of the subtasks that it has completed.
        broken: a description of each interrupted answer.
        tokens: the tokens that its model has used.
    """

    state: Literal["starts", "ready", "killed"] = "starts"
    answered: list[str] = field(default_factory=list[str])
    broken: list[str] = field(default_factory=list[str])
    tokens: int = 0


class TeamHistory:
    """The state of a run, built from the planner's and the workers' events.

    Args:
        names: the workers' names.
        tell: receives a line for each event.
        approve: asks for the approval of a worker's pending call, and returns the decision as text.
        say: receives the planner's words as they arrive.

    Attributes:
        members: the workers, by name.
        lanes: the subtasks.
        planned: the planner's text so far.
        tokens: the tokens that the planner's model has used.
        closed: whether the run is over, so that exits of processes are expected.
    """

    def __init__(
        self,
        names: tuple[str, ...],
        tell: Callable[[str], object],
        approve: Callable[[Context, str], Awaitable[str]],
        say: Callable[[str], object] = str,
    ) -> None:
        self.members = {name: WorkerStatus() for name in names}
        self.lanes: list[SubtaskHistory] = []
        self.planned = ""
        self.tokens = 0
        self.closed = False
        self.tell = tell
        self.approve = approve
        self._say = say

    def planner_says(self, part: Part) -> None:
        """Record and show a chunk of the planner's answer."""
        self.planned += part.text
        self.tokens += part.tokens
        self._say(part.text)

    def hear(self, name: str, facts: Mapping[str, Any]) -> None:
        """Record a message from a worker's process, or its exit."""
        member = self.members[name]
        if facts["word"] == "ready":
            member.state = "ready"
        elif facts["word"] == "ended" and not self.closed:
            member.state = "killed"
            self.tell(f"{name}: killed")

    def watch(self, subtask: Subtask, ctx: Context) -> SubtaskHistory:
        """Start the history of a subtask; see `WatcherFactory`."""
        self.lanes.append(SubtaskHistory(self, subtask, ctx))
        self.tell(f"planner: who does this? {subtask.skill}: {subtask.text}")
        return self.lanes[-1]

    @property
    def ok(self) -> bool:
        """Whether all subtasks were answered."""
        return bool(self.lanes) and all(lane.done for lane in self.lanes)

    def as_json(self) -> dict[str, Any]:
        """Return the result for ``--json``."""
        return {
            "ok": self.ok,
            "planner": {"text": self.planned.strip(), "tokens": self.tokens},
            "workers": [
                {"name": name, "answered": member.answered, "broken": member.broken, "tokens": member.tokens}
                for name, member in self.members.items()
            ],
            "answers": {lane.subtask.skill: lane.answer for lane in self.lanes},
        }


class SubtaskHistory:
    """Records the work on one subtask, as a `SubtaskWatcher`.

    Attributes:
        entries: the paragraphs to show, the oldest first.
        answer: the current worker's text so far.
        done: whether that text is the complete answer.
    """

    def __init__(self, story: TeamHistory, subtask: Subtask, ctx: Context) -> None:
        self.subtask = subtask
        self.entries: list[Paragraph] = []
        self.answer = ""
        self.done = False
        self._story = story
        self._ctx = ctx
        self._worker = ""
        self._broken: list[tuple[str, str]] = []

    def begins(self, deal: Deal[Part]) -> None:
        """Record that a worker has won the subtask and started to answer."""
        winner = deal.winners[0]
        for name in deal.failures:
            self._breaks(name, "before the first word")
        for name, when in self._broken:
            self._story.members[name].broken.append(f"{self.subtask.skill}, {when}: {winner.agent} took over")
        self._broken.clear()
        self._worker, self.answer = winner.agent, ""
        self._add("worker", f"{winner.agent} for {winner.price:.0f} cents")

    async def hears(self, worker: str, part: Part) -> None:
        """Record a chunk of the answer, and ask for approval if the worker waits for one."""
        member = self._story.members[worker]
        member.tokens += part.tokens
        if part.text:
            self.answer += part.text
            if self.entries[-1].kind == "words":
                self.entries[-1] = Paragraph("words", self.entries[-1].text + part.text)
            else:
                self.entries.append(Paragraph("words", part.text.lstrip()))
        if part.tool:
            self._add("event", f"uses {part.tool}")
        if part.waits_for:
            self._add("event", f"asks you, for {part.waits_for}")
            self._add("event", await self._story.approve(self._ctx, worker))

    def ends(self, error: AgentBusError | None) -> None:
        """Record that the answer is complete, or was interrupted by `error`."""
        if error is None:
            self.done = True
            self._story.members[self._worker].answered.append(self.subtask.skill)
            self._story.tell(f"{self._worker}: {self.answer}")
        else:
            if self._worker:
                self._breaks(self._worker, "halfway")
                self._worker = ""
            self._add("event", f"{type(error).__name__}: the planner asks again")

    def _breaks(self, name: str, when: str) -> None:
        self._broken.append((name, when))
        self._add(
            "trouble", f"{name} {'was killed' if self._story.members[name].state == 'killed' else 'ended'} {when}"
        )

    def _add(self, kind: Kind, text: str) -> None:
        self.entries.append(Paragraph(kind, text))
        self._story.tell(f"{self.subtask.skill}: {text}")
