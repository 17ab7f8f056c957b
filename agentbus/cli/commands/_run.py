"""Run agents until SIGTERM or Ctrl-C, and then let their running handlers finish.

MODULE is a Python module that is installed or in the current folder, and AGENT is a subclass or an instance of `Agent`
in it.

--set KEY=VALUE applies to every agent that accepts KEY, and NAME.KEY=VALUE only to the agent NAME. VALUE is parsed as
the argument's annotated type: bool (true, yes, on, 1, or false, no, off, 0), a number, str, a path, an enum, a Literal,
or a collection, which is written as JSON. A value that does not fit is an error. null is always None, and a quoted JSON
string is always a string. If the argument has another annotation or no annotation, VALUE is parsed as JSON if possible,
and is otherwise passed as a string. The elements of a collection are not converted further, and an int argument also
accepts a number such as 1.5.

docs/guides/workers.md explains --workers, --heal and --reload.

A worker that fails during its first start ends the command with its exit status, and a worker that stops without an
error is not restarted. Other workers are restarted after a delay that doubles from 0.5 s up to 30 s, and is reset after
a minute of running. For self-healing, these limits are 60 s and ten minutes. A stopping worker is killed 30 s after the
end of the --drain time. This period is 5 s at a reload, and 3 s after SIGHUP or the death of the parent.

In a secure realm, set AGENTBUS_JOIN to a join token or its file, and the node enrolls itself.

The exit status is 0 after SIGTERM or Ctrl-C, and 1 if the last remaining agent fails and is not restarted. With --json,
the command prints one object with the keys node, realm and agents when all agents have started.

All workers drain at the same time, including running @every methods, and the command waits for the last one. A worker
is also restarted if supervision has given up on its agents, but a worker that hangs is restarted only with --heal.

--hang-timeout applies only after all agents have started. During a takeover or an agent's restart, it is extended by
Supervision.start_s.

A new worker gets its share of the requests within 2 s. Under sustained traffic with quick replies, up to 64 requests go
to a worker together, and the requests that it cannot start within about 50 ms are redistributed. Workers that share an
identity take turns to record their durable events, so separate nodes are faster if the broker's writes are slow.

The limit is 256 workers, and several workers cannot share a memory:// broker. Workers that share an identity look like
one node to the broker. If such a worker dies, only its replacement can take its leases before they are stale, and
'agentbus budget free' releases its reservations only after all workers have stopped. Each worker of a gateway enforces
rate limits separately, and can cancel only its own A2A tasks, unless they are durable.

If --reload misses changes on a network drive or in a container, set WATCHFILES_FORCE_POLLING=true.
"""

from __future__ import annotations

import inspect
import os
from argparse import SUPPRESS, ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING

from agentbus._concurrency._interrupts import run_async
from agentbus._concurrency._platform import require_unix
from agentbus._support._subjects import check_name
from agentbus._support._validation import signature_of
from agentbus._text._strings import plural
from agentbus.agents._agent import Agent, default_name_of
from agentbus.errors import AgentBusError, AgentExists, AgentNotFound, ConfigurationError, meant
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._run_entry_point import host, on_best_loop

from .._broker_connection import CommandNode
from .._common_options import add_link, count, port, seconds
from .._error_output import UsageError
from .._joining import enroll, joining
from .._output import record
from .._setting_values import setting_value
from .._user_module_imports import check_here, import_here, module_of

if TYPE_CHECKING:
    from agentbus.healing import Healing

LEVELS = ("debug", "info", "warning", "error", "critical")
FORMATS = {"auto": None, "json": True, "console": False}
DRAIN_S = 5.0
"""The default of `Node`."""
HANG_S = 10.0
MAX_WORKERS = 256

Check = Callable[[Mapping[str, type[Agent] | Agent]], None]


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("agents", nargs="+", metavar="[NAME=]MODULE:AGENT", help="the agents to run")
    parser.add_argument(
        "--name",
        action="append",
        default=[],
        help="the agent's name; repeat it to name several agents in order, skipping those written with NAME=",
    )
    parser.add_argument(
        "--set", action="append", default=[], metavar="[NAME.]KEY=VALUE", help="a constructor argument; repeatable"
    )
    add_link(parser)
    parser.add_argument("--node-name", metavar="NAME", help="the name of this node (default: a generated name)")
    parser.add_argument(
        "--drain",
        type=seconds,
        default=DRAIN_S,
        metavar="TIME",
        help=f"how long running handlers may continue after a stop signal (default: {DRAIN_S:g} s)",
    )
    parser.add_argument(
        "--monitor",
        type=_address,
        metavar="[HOST:]PORT",
        help="serve /metrics, /healthz and /readyz at this address (default host: 127.0.0.1)",
    )
    parser.add_argument(
        "--workers", type=_workers, metavar="N", help="run the agents in N processes, and restart a process that dies"
    )
    parser.add_argument(
        "--heal",
        action="store_true",
        help="turn on self-healing: take work away from faulty agents, and restart a process that fails or hangs",
    )
    parser.add_argument(
        "--heal-with",
        metavar="MODULE:SETTINGS",
        help="like --heal, but with the settings in this agentbus.healing.Healing object",
    )
    parser.add_argument(
        "--hang-timeout",
        type=seconds,
        metavar="TIME",
        help=f"with --heal: kill and restart a process whose event loop is blocked for TIME (default: {HANG_S:g} s)",
    )
    parser.add_argument(
        "--reload", action="store_true", help="restart the agents when a Python file changes; meant for development"
    )
    parser.add_argument("--parent", help=SUPPRESS)  # See `_supervisor`.
    parser.add_argument("--log-level", choices=LEVELS, default="info", help="minimum log level (default: info)")
    parser.add_argument(
        "--log-format",
        choices=FORMATS,
        default="auto",
        help="the log format; 'auto' writes coloured text to a terminal, and JSON lines otherwise",
    )


def _address(text: str) -> tuple[str, int]:
    host_name, _, number = text.rpartition(":")
    try:
        return host_name.strip("[]") or "127.0.0.1", port(number)
    except ArgumentTypeError:
        raise ArgumentTypeError(f"{text!r} is not [HOST:]PORT. Write 9464, or 0.0.0.0:9464") from None


def _workers(text: str) -> int:
    if (number := count(text)) > MAX_WORKERS:
        raise ArgumentTypeError(f"{text} workers are more than {MAX_WORKERS}. Use about one for each CPU core")
    return number


def execute(arguments: Namespace) -> int:
    form = FORMATS[arguments.log_format]
    configure_logs(arguments.log_level, json=True if form is None and arguments.json else form)
    if (arguments.workers or 1) > 1:
        require_unix("--workers above 1", "Start the command several times", UsageError)
    _settle_healing(arguments)
    with joining(arguments):
        return _run(arguments)


def _run(arguments: Namespace) -> int:
    if arguments.parent:
        from .._supervisor._parent_link import ParentLink

        parent = ParentLink(arguments.parent, arguments.drain)
        if parent.role == "worker":
            from .._supervisor._worker import check_agents, run_worker

            make = partial(_agents_of, arguments, partial(check_agents, arguments))
            return run_worker(arguments, parent, make, partial(_healing_of, arguments))
    if arguments.reload or arguments.workers or arguments.heal:
        enroll(arguments)
    if arguments.reload:
        from .._supervisor._reloader import reload_until_stopped

        run_async(reload_until_stopped(arguments))
        return 0
    if arguments.workers or arguments.heal:
        from .._supervisor._worker_pool import WorkerPool

        return run_async(WorkerPool(arguments).run())
    on_best_loop(_host(arguments, _agents_of(arguments)))
    return 0


def _settle_healing(arguments: Namespace) -> None:
    """Check the options of self-healing, and fill in the implied ones. Without `heal`, `hang_timeout` stays None."""
    arguments.heal = arguments.heal or arguments.heal_with is not None
    if not arguments.heal:
        if arguments.hang_timeout:
            raise UsageError("--hang-timeout has no effect without --heal. Add --heal, or remove --hang-timeout")
        return
    if arguments.heal_with is not None and not all(arguments.heal_with.partition(":")):
        raise UsageError(
            f"--heal-with {arguments.heal_with!r} must have the form MODULE:SETTINGS. Write `HEALING = Healing(...)` "
            "in a module such as settings.py, and pass settings:HEALING"
        )
    arguments.hang_timeout = arguments.hang_timeout or HANG_S


def _healing_of(arguments: Namespace) -> bool | Healing:
    """Return the value for ``Node(healing=...)``. Raises `UsageError` if ``--heal-with`` names no settings."""
    if arguments.heal_with is None:
        return arguments.heal
    from agentbus.healing import Healing

    option = f"--heal-with {arguments.heal_with}"
    module_name, _, attribute = arguments.heal_with.partition(":")
    try:
        module = import_here(module_name)
        check_here(module)
    except AgentNotFound as error:
        raise UsageError(f"{option}: {error}") from error
    try:
        value: object = attrgetter(attribute)(module)
    except AttributeError:
        there = _listed(name for name, each in vars(module).items() if isinstance(each, Healing))
        raise UsageError(f"{option}: the module has no {attribute!r}. Its Healing objects are: {there}") from None
    if not isinstance(value, Healing):
        what = f"the class {value.__name__}" if isinstance(value, type) else f"of type {type(value).__name__}"
        raise UsageError(f"{option}: the value is {what}. Pass the name of an instance of agentbus.healing.Healing")
    return value


def _agents_of(arguments: Namespace, check: Check | None = None) -> dict[str, Agent]:
    agents = make_agents(arguments.agents, arguments.name, arguments.set, check)
    if arguments.monitor is not None:
        from agentbus.monitoring import Monitor

        agents["(monitor)"] = Monitor(arguments.monitor[1], host=arguments.monitor[0])  # a monitor uses no name
    enroll(arguments, agents)
    return agents


async def _host(arguments: Namespace, agents: Mapping[str, Agent]) -> None:

    node = CommandNode(
        arguments.url,
        realm=arguments.realm,
        name=arguments.node_name,
        identity=arguments.identity,
        agents=agents,
        drain_s=arguments.drain,
    )

    def started() -> None:
        if arguments.json:
            record({"node": node.name, "realm": node.subjects.realm, "agents": list(node.cells)})

    await host(node, started)


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """One ``--set`` argument. If `agent` is empty, it applies to all agents that accept `key`."""

    agent: str
    key: str
    text: str
    word: str


def make_agents(
    words: Sequence[str], names: Sequence[str], settings: Sequence[str], check: Check | None = None
) -> dict[str, Agent]:
    """Create the agents and return them by name. The name is empty for an agent that is named after its node.

    Every argument is either used or rejected with an explanation.

    Args:
        words: the ``[NAME=]MODULE:AGENT`` arguments.
        names: the names for the agents without ``NAME=``, in order.
        settings: the ``[NAME.]KEY=VALUE`` arguments.
        check: called with the classes and instances by name, before any constructor runs.

    Raises:
        UsageError: an argument is malformed, or a constructor argument is missing or not accepted by any agent.
        AgentNotFound: a module cannot be imported, or does not contain the agent.
        AgentExists: two agents have the same name.
        SubjectError: a name is invalid.
        ConfigurationError: a constructor raised.
    """
    found = [_find(word) for word in words]
    named = _named(found, names)
    if check is not None:
        check(named)
    given = [_setting(word, named) for word in settings]
    used: set[str] = set()
    agents = {name: _make(name, target, given, used) for name, target in named.items()}
    for setting in given:
        if setting.word not in used:
            takes = "; ".join(f"{name} takes {_listed(_parameters(target))}" for name, target in named.items())
            raise UsageError(f"--set {setting.word}: no agent here takes {setting.key!r} ({takes})")
    return agents


def find_agent(target: str) -> type[Agent] | Agent:
    """Import the class or instance that ``MODULE:AGENT`` names. Raises `UsageError` or `AgentNotFound`."""
    module_name, colon, attribute = os.path.splitdrive(target)[1].partition(":")
    if not colon:
        hint = f"{module_of(module_name)}:AGENT" if module_name else "MODULE:AGENT"
        raise UsageError(f"{target!r} names no agent: write {hint}, as in examples.climate:Thermostat")
    if module_name != (meant_name := module_of(module_name)):
        raise AgentNotFound(f"{module_name!r} is a file: write the module's name, {f'{meant_name}:{attribute}'!r}")
    module = import_here(module_name)
    there = _agents_in(vars(module))
    value: object = module
    for part in attribute.split("."):
        if not part or not hasattr(value, part):
            check_here(module)
            hint = meant(attribute, there).replace("'", f"'{module_name}:", 1)
            raise AgentNotFound(f"module {module_name!r} has no {attribute!r}; its agents: {_listed(there)}{hint}")
        value = getattr(value, part)
    if isinstance(value, Agent) or (isinstance(value, type) and issubclass(value, Agent) and value is not Agent):
        return value
    what = f"the class {value.__name__}" if isinstance(value, type) else f"of type {type(value).__name__}"
    raise AgentNotFound(
        f"{target} is {what}, not an agent: name a subclass of agentbus.Agent or an instance; "
        f"agents in {module_name!r}: {_listed(there)}"
    )


def _find(word: str) -> tuple[str, type[Agent] | Agent]:
    name, _, target = word.rpartition("=")
    return name and check_name(name, "agent"), find_agent(target)


def _named(found: Sequence[tuple[str, type[Agent] | Agent]], names: Sequence[str]) -> dict[str, type[Agent] | Agent]:
    waiting = [check_name(name, "agent") for name in names]
    nameless = sum(not name for name, _ in found)
    if len(waiting) > nameless:
        raise UsageError(
            f"{len(waiting)} --name for {plural(nameless, 'agent')} without a name: give one for each, in order"
        )
    named: dict[str, type[Agent] | Agent] = {}
    for own, target in found:
        kind = target if isinstance(target, type) else type(target)
        name = own or (waiting.pop(0) if waiting else "" if kind.named_after_node else default_name_of(target))
        if name in named:
            called = repr(name) if name else "after their node"
            raise AgentExists(f"two agents are called {called}: write NAME=MODULE:AGENT, or give --name for each")
        named[name] = target
    return named


def _setting(word: str, named: Mapping[str, object]) -> Setting:
    key, equals, text = word.partition("=")
    agent, dot, own = key.rpartition(".")
    if not equals or not own.isidentifier() or (dot and not agent):
        raise UsageError(f"--set {word}: write KEY=VALUE or NAME.KEY=VALUE")
    if agent and agent not in named:
        raise UsageError(f"--set {word}: there is no agent {agent!r} here. The agents are {_listed(named)}")
    return Setting(agent=agent, key=own, text=text, word=word)


def _value(setting: Setting, target: type[Agent]) -> object:
    try:
        return setting_value(target, setting.key, setting.text)
    except ValueError as error:
        raise UsageError(f"--set {setting.word}: {error}") from None


def _make(name: str, target: type[Agent] | Agent, given: Sequence[Setting], used: set[str]) -> Agent:
    if isinstance(target, Agent):
        for setting in given:
            if setting.agent == name:
                raise UsageError(f"--set {setting.word}: agent {name!r} is already an instance. Name its class instead")
        return target
    parameters = _parameters(target)
    takes_any = any(p.kind is p.VAR_KEYWORD for p in parameters.values())
    # The general settings come first, so that the settings for this agent override them.
    meant = [s for s in given if not s.agent and s.key in parameters] + [s for s in given if s.agent == name]
    for setting in meant:
        if setting.key not in parameters and not takes_any:
            raise UsageError(f"--set {setting.word}: {target.__name__} takes {_listed(parameters)}")
        used.add(setting.word)
    latest = {setting.key: setting for setting in meant}
    values = {key: _value(setting, target) for key, setting in latest.items()}
    missing = [key for key, p in parameters.items() if _required(p) and key not in values]
    if missing:
        remedy = " ".join(f"--set {key}=VALUE" for key in missing)
        raise UsageError(f"{target.__name__} needs {', '.join(missing)}: give {remedy}")
    try:
        return target(**values)
    except AgentBusError:
        raise
    except Exception as error:
        called = ", ".join(f"{key}={value!r}" for key, value in values.items())
        raise ConfigurationError(f"{target.__name__}({called}) raised {type(error).__name__}: {error}") from error


def _parameters(target: type[Agent] | Agent) -> dict[str, inspect.Parameter]:
    """Return the constructor's named parameters. Inspect ``__init__``, because `Agent.__new__` accepts anything."""
    kind = target if isinstance(target, type) else type(target)
    if kind.__init__ is object.__init__:
        return {}
    listed = list(signature_of(kind.__init__).parameters.values())[1:]
    return {p.name: p for p in listed if p.kind is not p.VAR_POSITIONAL}


def _required(parameter: inspect.Parameter) -> bool:
    return parameter.default is parameter.empty and parameter.kind is not parameter.VAR_KEYWORD


def _agents_in(members: Mapping[str, object]) -> list[str]:
    return sorted(
        name
        for name, value in members.items()
        if isinstance(value, Agent) or (isinstance(value, type) and issubclass(value, Agent) and value is not Agent)
    )


def _listed(names: Iterable[str]) -> str:
    return ", ".join(names) or "none"
