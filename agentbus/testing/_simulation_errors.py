"""The errors that a simulation raises.

::

    AgentBusError
    |-- SimulationFailed            also an AssertionError: the run has failed
    |   |-- SimulationDeadlock        the scenario waits for something that cannot happen
    |   |-- SimulationTimeout         the limit of virtual time is reached
    |   |-- SimulationStalled         callbacks run forever, and time does not advance
    |   |-- BackgroundFailed          a task or callback raised unnoticed
    |   |-- NotDeterministic          two runs with the same seed and faults differ
    |   `-- TasksLeft                 tasks that outlive the scenario and its nodes
    `-- NotSimulated                threads, sockets and processes, which are not virtual
"""

from __future__ import annotations

from ..errors import AgentBusError, ConfigurationError


class SimulationFailed(AgentBusError, AssertionError):
    """The simulation failed. This is the base class of the more specific failures."""


class SimulationDeadlock(SimulationFailed):
    """The scenario is waiting, but no timer, callback or message is pending.

    The error message lists the waiting tasks, and where they wait.
    """


class SimulationTimeout(SimulationFailed):
    """The limit of virtual time was reached. The error message lists the waiting tasks, and where they wait."""


class SimulationStalled(SimulationFailed):
    """Virtual time did not advance for a million loop iterations. The error message lists the running tasks."""


class BackgroundFailed(SimulationFailed):
    """A task or callback raised an unhandled exception, or a behavior failed an assertion.

    The first such exception is the ``__cause__`` of this error.
    """


class NotDeterministic(SimulationFailed):
    """Two runs of `explore` with the same seed and faults differed. The error message shows the first difference."""


class TasksLeft(SimulationFailed):
    """Tasks outlived the scenario and its nodes. The error message lists these tasks, and where they wait."""


class NotSimulated(ConfigurationError, RuntimeError):
    """The code used something that virtual time does not support: a thread, a socket, a process or a signal."""
