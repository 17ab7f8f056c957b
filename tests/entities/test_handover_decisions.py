"""Properties of the function that decides handovers, for any handlers and any condition of the copy."""

from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentbus.entities._handover import (
    HANDOVER_S,
    LAST_ATTEMPT_HANDOVER_S,
    POSTPONE_S,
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
past = st.sampled_from([0, -1, -2, -9, -10, -24, -25, -239, -240])  # on both sides of each limit
copies = st.sampled_from([HEALTHY, OUTDATED, QUARANTINED, STOPPING])
handlers = st.lists(st.tuples(st.sampled_from(["event", "request", "last attempt"]), past), max_size=3)


def phases(*states):
    return st.builds(Phase, st.sampled_from(states), past)


def settle(phase, running, copy, now=0, *, assigned=False):
    """Return the phase in which a partition waits, and check each step on the way."""
    work = RunningWork(
        bool(running),
        max((at_s for _, at_s in running), default=-inf),
        min((at_s for kind, at_s in running if kind == "request"), default=inf),
        min((at_s for kind, at_s in running if kind == "last attempt"), default=inf),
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
def test_a_partition_is_active_only_if_it_is_assigned_and_has_not_begun_to_drain(phase, running, copy, assigned):
    state = settle(phase, running, copy, assigned=assigned).state
    assert (state is ACTIVE) == (assigned and phase.state in (ACTIVE, SURPLUS))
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
        if not copy.willing:
            return phase.since_s + copy.handover_s
        last_attempt_s = LAST_ATTEMPT_HANDOVER_S if copy.eligible else REQUEST_HANDOVER_S
        limit_s = {"event": HANDOVER_S, "request": REQUEST_HANDOVER_S, "last attempt": last_attempt_s}[kind]
        return max(phase.since_s + limit_s, began_s + SHORT_HANDLER_S)

    released = settle(phase, running, copy).state is RELEASING
    assert released == all(protected_until_s(*each) <= 0 for each in running)


@pytest.mark.slow
@seeded
@given(phases(ACTIVE, SURPLUS), handlers, st.sampled_from(["request", "last attempt"]))
def test_a_long_handler_that_cannot_be_repeated_does_not_block_the_other_keys(phase, running, kind):
    assert settle(phase, [*running, (kind, -POSTPONE_S)], HEALTHY) == Phase(SURPLUS, 0)


@pytest.mark.slow
@seeded
@given(st.lists(st.sampled_from(["event", "request", "last attempt"]), min_size=15, max_size=15))
def test_a_stream_of_short_handlers_postpones_a_handover_only_for_a_limited_time(kinds):
    phase = Phase(ACTIVE, -inf)
    for now, kind in enumerate(kinds):
        phase = settle(phase, [(kind, now)], HEALTHY, now)
    assert phase == Phase(DRAINING, POSTPONE_S)
