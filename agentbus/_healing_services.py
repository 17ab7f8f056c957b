"""Builds the three services that ``Node(healing=...)`` hosts.

Each run of a node gets new services. The healer never re-hosts an agent, because every machine runs the same program.
"""

from __future__ import annotations

from dataclasses import replace

from . import membership
from .agents._agent import Agent
from .agents._decorators import every
from .agents._handler_context import Context
from .detection import Detection, quorum_of
from .errors import ConfigurationError, Unauthorized
from .healing import Action, Healer, Healing, HealingConfig, Known, Policy, Rehost, Trouble
from .healing._effector_interface import OnRestart
from .runtime._node_identity_interface import NodeIdentity

SERVICE_NAMES = ("membership", "detection", "healer")
FLEET_CHECK_S = 30.0
"""Seconds between two checks whether the fleet is large enough for a conviction."""


class _WithoutRehosting(Policy):
    """The plans of another policy, without their `Rehost` actions."""

    def __init__(self, policy: Policy) -> None:
        self._policy = policy

    def plan(self, fault: Trouble, known: Known) -> list[tuple[str, Action]]:
        return [(rule, action) for rule, action in self._policy.plan(fault, known) if not isinstance(action, Rehost)]


class _NodeHealer(Healer):
    """Quarantines faulty agents, gives them less work, and restarts their nodes."""

    _warned = False

    @every(FLEET_CHECK_S)
    async def _check_fleet(self, ctx: Context) -> None:
        nodes, needed = len(self._knowledge.voters()), self.config.faulty + 2
        if nodes < needed and not self._warned:
            self._warned = True
            ctx.log.warning(
                "there are too few nodes to convict a faulty agent. Failover and restarts after crashes still work",
                nodes=nodes,
                needed=needed,
            )


def _check_enrolment(identity: NodeIdentity) -> None:
    from .security._node_credential_rotation import Identity  # needs the extra `security`

    if not isinstance(identity, Identity):
        return
    if missing := [name for name in SERVICE_NAMES if not identity.credentials.enrolled.hosts(name)]:
        raise Unauthorized(
            f"node {identity.node!r} is not enrolled for the agents that self-healing needs: {', '.join(missing)}. "
            "Enroll it again, and add --heal to `agentbus identity enroll`."
        )


def healing_services(healing: object, restart: OnRestart, identity: NodeIdentity | None) -> dict[str, Agent]:
    """Return the services by name. `restart` is called when the node must restart.

    Raises:
        ConfigurationError: `healing` is neither True nor a `Healing`.
        Unauthorized: the node's identity is not enrolled for the names of the services.
    """
    settings = Healing() if healing is True else healing
    if not isinstance(settings, Healing):
        raise ConfigurationError(f"healing={healing!r} is invalid. Pass True or agentbus.healing.Healing(...).")
    if identity is not None:
        _check_enrolment(identity)
    config: HealingConfig = getattr(HealingConfig, settings.network)(faulty=settings.faulty)
    # A limit per agent would postpone the quarantine of an agent that lies after each restart. The growing pause
    # between restarts already limits how often that can happen.
    config = replace(config, per_agent=config.per_kind)
    return {
        "membership": membership.Membership(getattr(membership, settings.network)()),
        "detection": Detection(quorum_of(settings.faulty), reproducers=settings.reproducers),
        "healer": _NodeHealer(_WithoutRehosting(settings.policy or Policy()), config=config, on_restart=restart),
    }
