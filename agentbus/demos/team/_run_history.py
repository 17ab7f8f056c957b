"""What happens in a run: who answers which subtask, what breaks off, and who takes over."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, TypeAlias

from agentbus import AgentBusError, Context
from agentbus.bidding._contracts import Deal
from agentbus.conversations import Part

from ._agents import Subtask

Kind: TypeAlias = Literal["worker", "words", "event", "trouble"]


class Paragraph(NamedTuple):
    """A paragraph below a subtask."""

    kind: Kind
    text: str


@dataclass(slots=True)
class WorkerStatus:
    """A worker.

    Attributes:
        state: of its process.
        answered: the skills of the subtasks that it has answered to the end.
        broken: what became of its other answers.
        tokens: that its model has counted.
    """

    state: Literal["starts", "ready", "killed"] = "starts"
    answered: list[str] = field(default_factory=list[str])
    broken: list[str] = field(default_factory=list[str])
    tokens: int = 0


class TeamHistory:
    """A run so far.

    Args:
        names: the workers'.
        tell: takes a line about each thing that happens.
        approve: answers the call of a worker that waits for a person, and returns what was said.
        say: takes the planner's words as they arrive.

    Attributes:
        members: the workers, by name.
        lanes: the subtasks.
        planned: what the planner has said.
        tokens: that the planner's model has counted.
        closed: whether the processes end because the run is over.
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
        """Notes and shows a part of the planner's answer."""
        self.planned += part.text
        self.tokens += part.tokens
        self._say(part.text)

    def hear(self, name: str, facts: Mapping[str, Any]) -> None:
        """Notes what is told of a worker's process."""
        member = self.members[name]
        if facts["word"] == "ready":
            member.state = "ready"
        elif facts["word"] == "ended" and not self.closed:
            member.state = "killed"
            self.tell(f"{name}: killed")

    def watch(self, subtask: Subtask, ctx: Context) -> SubtaskHistory:
        """Follows a subtask; see `agents.Watchers`."""
        self.lanes.append(SubtaskHistory(self, subtask, ctx))
        self.tell(f"planner: who does this? {subtask.skill}: {subtask.text}")
        return self.lanes[-1]

    @property
    def ok(self) -> bool:
        """Whether all subtasks were answered."""
        return bool(self.lanes) and all(lane.done for lane in self.lanes)

    def as_json(self) -> dict[str, Any]:
        """The result, for programs."""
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
    """The work on one subtask; an `agents.Watcher`.

    Attributes:
        entries: what has happened, the oldest first.
        answer: the words of the present worker.
        done: whether that is the whole answer.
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
        """A worker has won, and begins to answer."""
        winner = deal.winners[0]
        for name in deal.failures:
            self._breaks(name, "before the first word")
        for name, when in self._broken:
            self._story.members[name].broken.append(f"{self.subtask.skill}, {when}: {winner.by} took over")
        self._broken.clear()
        self._worker, self.answer = winner.by, ""
        self._add("worker", f"{winner.by} for {winner.price:.0f} cents")

    async def hears(self, worker: str, part: Part) -> None:
        """A part of its answer has come."""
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
        """The answer is whole, or has broken off."""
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
