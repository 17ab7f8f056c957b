"""Properties of the function that decides handovers, for any handlers and any condition of the copy."""

from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentbus.entities._handover import (
    HANDOVER_S,
    MAX_PATIENCE_S,
    REQUEST_HANDOVER_S,
    SHORT_HANDLER_S,
    TRANSITIONS,
    CopyCondition,
    PartitionState,
    Phase,
    RunningWork,
    next_phase,
)

ACTIVE, SURPLUS, DRAINING, REOPENED, RELEASING, _, _ = PartitionState
HEALTHY = CopyCondition(willing=True, eligible=True, handover_s=HANDOVER_S)
OUTDATED = CopyCondition(willing=True, eligible=False, handover_s=HANDOVER_S)
QUARANTINED = CopyCondition(willing=False, eligible=False, handover_s=HANDOVER_S)
STOPPING = CopyCondition(willing=False, eligible=False, handover_s=inf)

seeded = settings(max_examples=150, derandomize=True, deadline=None, database=None)
past = st.sampled_from([0, -1, -2, -9, -10, -24, -25, -59, -60])  # on both sides of each limit
copies = st.sampled_from([HEALTHY, OUTDATED, QUARANTINED, STOPPING])
handlers = st.lists(st.tuples(st.sampled_from(["event", "request"]), past), max_size=3)


def phases(*states):
    return st.builds(Phase, st.sampled_from(states), past, st.sampled_from([-60, -200]))


def settle(phase, running, copy, now=0, *, assigned=False):
    """Return the phase in which a partition waits, and check each step on the way."""
    work = RunningWork(
        bool(running),
        min((at_s for _, at_s in running), default=inf),
        max((at_s for _, at_s in running), default=-inf),
        all(kind == "event" for kind, _ in running),
    )
    for _ in PartitionState:
        following = next_phase(phase, work, copy, now, assigned=assigned)
        if following == phase:
            return phase
        assert following.state in TRANSITIONS[phase.state]
        phase = following
    raise AssertionError("the decisions do not settle")


@pytest.mark.slow
@seeded
@given(phases(*PartitionState), handlers, copies, st.booleans())
def test_a_partition_is_active_only_if_it_is_assigned(phase, running, copy, assigned):
    state = settle(phase, running, copy, assigned=assigned).state
    assert assigned or state is not ACTIVE
    assert state is ACTIVE or not (assigned and phase.state in (ACTIVE, SURPLUS))
    assert copy.eligible or state is not SURPLUS


@seeded
@given(phases(ACTIVE, SURPLUS, DRAINING), copies)
def test_an_idle_partition_is_released_at_once(phase, copy):
    assert settle(phase, [], copy).state is RELEASING


@pytest.mark.slow
@seeded
@given(phases(DRAINING), handlers, copies)
def test_a_draining_partition_is_released_exactly_when_each_handler_has_had_its_time(phase, running, copy):
    def protected_until_s(kind, began_s):
        if copy.eligible:
            return inf
        if not copy.willing:
            return phase.since_s + copy.handover_s
        return max(phase.since_s + (HANDOVER_S if kind == "event" else REQUEST_HANDOVER_S), began_s + SHORT_HANDLER_S)

    released = settle(phase, running, copy).state is RELEASING
    assert released == all(protected_until_s(*each) <= 0 for each in running)


@pytest.mark.slow
@seeded
@given(phases(ACTIVE, SURPLUS, DRAINING, REOPENED), handlers)
def test_a_long_handler_does_not_block_the_other_keys(phase, running):
    settled = settle(phase, [*running, ("event", -MAX_PATIENCE_S)], HEALTHY)
    assert (settled.state, settled.since_s) == (SURPLUS, 0)


@pytest.mark.parametrize(("takes_s", "drains_s"), [(1, 10), (30, 116), (100, None)])
def test_overlapping_handlers_postpone_a_handover_according_to_their_length(takes_s, drains_s):
    phase = Phase(ACTIVE, -inf)
    for now in range(1000):
        phase = settle(phase, [("event", now + 1 - takes_s), ("event", now)], HEALTHY, now)
        if phase.state is DRAINING:
            break
    assert (phase.since_s if phase.state is DRAINING else None) == drains_s
