"""The course of a turn whose handler begins again at any point: nothing that the journal has is done again."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from agentbus._turns._codec import HEAD, decode, encode
from agentbus._turns._machine import Entry, PartEntry, StepFinished, StepId, StepStarted, TurnClaimed, TurnEnded
from agentbus._turns._replay_state import ReplayState

Act = tuple[str, str]
"""What a handler does: ``part`` and its text, ``step`` and its name, or ``pieces`` and the name of such a step."""
ACTS = st.lists(st.tuples(st.sampled_from(["part", "step", "pieces"]), st.sampled_from(["a", "b"])), max_size=8)


def read(journal: list[Entry]) -> ReplayState:
    course = ReplayState()
    for entry in journal:
        course.read(entry)
    return course


def run(acts: list[Act], journal: list[Entry], life: int) -> list[Entry]:
    """What a process adds to the journal that runs the whole handler. A step in pieces gives two parts, whose text
    depends on its outcome, and so on the process that did it."""
    course, added = read(journal), list[Entry]([TurnClaimed("event", f"node {life}")])

    def speak(text: str) -> None:
        if course.speak():
            added.append(PartEntry(text.encode()))

    for kind, name in acts:
        if kind == "part":
            speak(name)
            continue
        step, outcome = course.make(f"{kind} {name}")
        done, outcome = outcome is not None, outcome or str(life).encode()
        if kind == "pieces":
            if not done:
                course.begin(step)
                added.append(StepStarted(step))
            for number in range(2):
                speak(f"{step.name} {step.number}.{number} of {outcome.decode()}")
        if not done:
            added.append(StepFinished(step, outcome))
    return [*added, TurnEnded()]


@given(ACTS, st.lists(st.integers(0, 30), max_size=4))
def test_a_handler_that_is_killed_anywhere_does_no_finished_step_again(acts: list[Act], kills: list[int]) -> None:
    journal = list[Entry]()
    for life, kill in enumerate(kills):
        journal += run(acts, journal, life)[: kill + 1]
        if read(journal).ended is not None:
            break
    else:
        journal += run(acts, journal, len(kills))

    assert isinstance(journal[-1], TurnEnded)
    steps = [entry.step for entry in journal if isinstance(entry, StepFinished)]
    assert len(set(steps)) == len(steps) == sum(kind != "part" for kind, _ in acts)
    outcomes = {entry.step: entry.outcome.decode() for entry in journal if isinstance(entry, StepFinished)}
    assert valid_parts(journal) == expected(acts, outcomes)


def valid_parts(journal: list[Entry]) -> list[str]:
    """The parts of the journal, without those that were given in vain during a step in pieces."""
    found, before = list[str](), dict[StepId, int]()
    for entry in journal:
        if isinstance(entry, StepStarted):
            del found[before.setdefault(entry.step, len(found)) :]
        elif isinstance(entry, PartEntry):
            found.append(entry.payload.decode())
    return found


def expected(acts: list[Act], outcomes: dict[StepId, str]) -> list[str]:
    course, found = ReplayState(), list[str]()
    for kind, name in acts:
        if kind == "part":
            found.append(name)
            continue
        step, _ = course.make(f"{kind} {name}")
        if kind == "pieces":
            found += (f"{step.name} {step.number}.{number} of {outcomes[step]}" for number in range(2))
    return found


def test_a_step_in_pieces_says_whether_readers_have_parts_of_it() -> None:
    step = StepId("ask", 0)
    for parts, again in ((0, False), (2, True)):
        course = read([TurnClaimed("event", "node"), PartEntry(b"1"), StepStarted(step), *[PartEntry(b"2")] * parts])
        assert not course.speak()
        assert course.make("ask") == (step, None)
        assert course.begin(step) is again
        assert course.speak()


def test_the_first_end_counts() -> None:
    error = RuntimeError("late")
    assert read([TurnEnded(), TurnEnded(error)]).ended == TurnEnded()


@given(ACTS)
def test_the_journal_is_read_as_it_was_written(acts: list[Act]) -> None:
    journal = run(acts, [], 0)
    assert decode(HEAD + b"".join(map(encode, journal)), "turn") == tuple(journal)
