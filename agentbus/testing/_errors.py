"""The errors of a simulation.

::

    AgentBusError
    |-- SimulationFailed            also an AssertionError: the run has failed
    |   |-- SimulationDeadlock        the scenario waits for something that cannot happen
    |   |-- SimulationTimeout         the limit of virtual time is reached
    |   |-- SimulationStalled         callbacks run for ever without progress of time
    |   |-- BackgroundFailed          a task or callback raised unnoticed
    |   `-- TasksLeft                 tasks that outlive the scenario and its nodes
    `-- NotSimulated                threads, sockets and processes, which are not virtual
"""

from __future__ import annotations

from ..errors import AgentBusError, ConfigurationError


class SimulationFailed(AgentBusError, AssertionError):
    """The run has failed."""


class SimulationDeadlock(SimulationFailed):
    """The scenario waits, without any timer, callback or message under way. The text names the waiting tasks, and
    where."""


class SimulationTimeout(SimulationFailed):
    """The limit of virtual time is reached. The text names the waiting tasks, and where."""


class SimulationStalled(SimulationFailed):
    """A million turns of the event loop without progress of time. The text names the running tasks."""


class BackgroundFailed(SimulationFailed):
    """A task or a callback raised unnoticed, or an agent's behavior failed an assertion. The first one is the cause."""


class TasksLeft(SimulationFailed):
    """Tasks outlive the scenario and its nodes; the text names them, and where they wait."""


class NotSimulated(ConfigurationError, RuntimeError):
    """Something that would leave virtual time: a thread, a socket, a process, a signal."""
