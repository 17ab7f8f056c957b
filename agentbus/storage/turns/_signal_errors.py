"""The errors of signals."""

from ...errors import AgentBusError, Refused


class SignalTimeout(AgentBusError):
    """`Context.receive` has waited for its `timeout_s`, and no signal was stored in that time.

    This is not an outage, so the wait is not repeated. A signal that arrives later is kept for the next `receive`.

    Remedy:
        Catch the error to send a reminder, or to continue without the signal. Otherwise, the turn is listed as failed,
        and a retry of the turn waits again.
    """


class TurnEnded(Refused):
    """A signal was not sent, because its turn has completed, has failed or was cancelled.

    Remedy:
        Read the outcome with `TurnHandle.state`. If the turn has failed, retry it, and send the signal again.
    """
