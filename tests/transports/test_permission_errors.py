"""The requests that wait for a possible denial are forgotten when no denial can arrive any more."""

from agentbus.transports.nats import _permission_errors
from agentbus.transports.nats._subscriptions import SubscriptionRegistry


def test_old_subjects_are_forgotten_behind_a_subject_that_stays_in_use(monkeypatch):
    tracker = _permission_errors.PermissionErrorTracker(SubscriptionRegistry(), print)
    for second in range(200):
        monkeypatch.setattr(_permission_errors, "monotonic", second.__float__)
        tracker.asked("busy", "reply")
        tracker.asked(str(second), "reply")
    known = [each for each in ("busy", *range(200)) if tracker.awaits(f'Permissions Violation for Publish to "{each}"')]
    assert known == ["busy", *range(139, 200)]
