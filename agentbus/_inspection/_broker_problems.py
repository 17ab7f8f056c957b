"""Find the problems in what the observer has read. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from datetime import UTC, datetime
from math import inf
from typing import Protocol

from .._support._subjects import Subjects
from .._text._strings import abbreviated_list
from ..messaging._durable._retention import is_turn_queue
from ._broker_observer import BrokerObserver
from ._discovery import Service
from ._durable_names import DurableStatus
from ._entity_problems import copy_problems, unheld_problem
from ._problem_definitions import RESTARTS_REMEDY
from ._problem_tracking import Problem
from ._storage_problems import dead_letter_remedy, is_dead_letter_queue, is_nearly_full

NOTICE_S = 30 * 86400
"""An expiry is a problem this many seconds before its date."""
RETIRED_S = 86400
"""A singleton or an entity without a copy and without waiting events counts as retired after this many seconds."""
MAJORITY = "unavailable/cluster"
STALLED_S = 60
CUT_OFF_S = 30
"""An uplink explains a stale lease if both fell silent within this many seconds."""


class ExpiryDate(Protocol):
    """An `Expiry`, whose module needs the extra ``security``."""

    @property
    def subject(self) -> str: ...
    @property
    def expires_s(self) -> float: ...
    @property
    def remedy(self) -> str: ...
    @property
    def node(self) -> str: ...


def subscribers(services: Iterable[Service], site: str) -> dict[str, list[Service]]:
    """Return the agents that subscribe to each durable name of one site or the hub. A standby does not subscribe."""
    found: dict[str, list[Service]] = {}
    for service in services:
        for name in service.durables if service.state != "standby" and service.site in ("", site) else ():
            found.setdefault(name, []).append(service)
    return found


def broker_problems(broker: BrokerObserver, services: Collection[Service], now_s: float) -> Iterator[Problem]:
    """Yield all problems of the broker except the expiry dates. `services` are the realm's running agents."""
    yield from server_problems(broker)
    yield from broker.damage.problems(broker.located)
    yield from broker.failed_turns.problems()
    subscribed = subscribers(services, broker.site)
    for durable in broker.durables:
        yield from _backlog(durable, durable.name in subscribed, now_s, broker.realm)
        yield from _stalled(durable, subscribed.get(durable.name, []), now_s)
    yield from _at_risk(broker)
    yield from _singletons(broker, services, now_s)
    outages = (MAJORITY, "unavailable/")
    yield from copy_problems(services, outages, broker.realm, {each.name: each.home.bucket for each in broker.entities})
    leases = {each.name for each in broker.singletons}
    for entity in (each for each in broker.entities if not (each.home.has_one_key and each.name in leases)):
        if entity.unheld and (entity.copies(services) or entity.waiting or now_s - entity.unheld_s < RETIRED_S):
            yield unheld_problem(entity, services, outages)
    for uplink in broker.uplinks:
        if uplink.link == "down":
            waiting = {"the site": uplink.at_site, "the hub": uplink.at_hub}
            counts = (
                f"Events waiting at {place}: {count:,} since the last contact. Earlier events may be waiting too."
                for place, count in waiting.items()
                if count
            )
            yield Problem(
                key=f"uplink/{uplink.site}",
                title=f"The uplink of site {uplink.site} is down",
                since_s=0.0 if uplink.silent_s == inf else now_s - uplink.silent_s,
                error=" ".join(counts),
            )


def server_problems(broker: BrokerObserver) -> Iterator[Problem]:
    """Yield the offline servers, the unavailable streams, and the streams with too few replicas."""
    cluster = broker.cluster
    offline = [server for server in cluster.servers if server.name in cluster.offline]
    for server in offline:
        error = "It has answered, but its replicas do not. Its disk may be full." if server.online else ""
        yield Problem(
            key=f"server/{server.name}",
            title=f"Server {server} is offline",
            error=error,
            own_remedy="Check its routes and its log. After a disk error, restart it."
            if server.online
            else "Start it.",
            causes=(f"disk/{server.name}", f"store/{server.name}", MAJORITY),
        )
    if offline and 2 * len(offline) >= len(cluster.servers):
        yield Problem(
            key=MAJORITY,
            title="The cluster has lost its majority",
            count=len(cluster.streams),
            error=f"Offline: {abbreviated_list([str(each) for each in offline])}",
            own_remedy="Start the offline servers. If they are running, check their routes and their free disk space.",
            own_for_s=10,
        )
    if leaderless := [stream.name for stream in cluster.streams if not stream.leader]:
        yield Problem(
            key="unavailable/",
            title="Streams are unavailable",
            count=len(leaderless),
            error=abbreviated_list(leaderless),
            causes=tuple(f"server/{server.name}" for server in offline),
        )
    if few := [f"{each.name} has {each.replicas} of {cluster.wanted_replicas}" for each in cluster.underreplicated]:
        yield Problem(
            key="replicas/", title="Streams have too few replicas", count=len(few), error=abbreviated_list(few)
        )


def _backlog(durable: DurableStatus, subscribed: bool, now_s: float, realm: str) -> Iterator[Problem]:
    name = durable.name
    remove = Subjects(realm).command(f"durable rm {name}")
    if durable.submitted and not durable.consumers:
        agent, method = durable.submitted[0].split(".")[-3:-1]
        yield Problem(
            key=f"no_subscriber/{name}",
            title=f"No agent reads the turns that were submitted to {agent}.{method}",
            since_s=durable.oldest_s or 0.0,
            count=durable.waiting,
            own_remedy=f"Start an agent named {agent} with the durable method {method}, at the site of the submitter. "
            f"If the name in to= was wrong, discard the requests with {remove}.",
        )
    elif durable.waiting and not (subscribed or durable.pulling):
        yield Problem(
            key=f"no_subscriber/{name}",
            title=f"No agent subscribes to {name}",
            since_s=max(durable.oldest_s or 0.0, durable.active_s),
            count=durable.waiting,
            own_remedy=_subscriber_remedy(name, realm, remove),
        )
    elif abandoned := durable.abandoned_types(now_s):
        yield Problem(
            key=f"no_subscriber/{name}",
            title=f"No agent subscribes to {' and '.join(sorted(abandoned))} under the name {name}",
            count=sum(each.waiting for each in abandoned.values()),
            own_remedy=f"Start an agent with this handler. If the handler was removed, run {remove}.",
        )


def _subscriber_remedy(name: str, realm: str, remove: str) -> str:
    if is_turn_queue(name):
        return (
            f"These events are unfinished turns, which {Subjects(realm).command('turn ls')} lists. Run a release with "
            f"their durable method until they have ended. To discard their work instead, cancel them and run {remove}."
        )
    return f"Start an agent with this durable name. If the name is no longer used, run {remove}."


def _at_risk(broker: BrokerObserver) -> Iterator[Problem]:
    """These problems have no parent cause, so that they are reported in a separate notification."""
    realm = broker.realm
    has_many_letters = any(is_nearly_full(each) for each in broker.cluster.streams if is_dead_letter_queue(each, realm))
    for each in {each.reader: each for each in sorted(broker.holders, key=lambda each: each.used)}.values():
        detail, remedy = each.detail, each.remedy
        if has_many_letters and each.reader.has_dead_letters:
            detail += " Failed events cannot leave the log while the dead letter queue is full."
            remedy = f"{dead_letter_remedy(realm)} {remedy}"
        yield Problem(key=_risk_key(*each.reader), title=each.title, error=detail, own_remedy=remedy)


def _risk_key(kind: str, name: str) -> str:
    return f"at_risk/{name}" if kind == "durable name" else f"at_risk/{kind}/{name}"


def _stalled(durable: DurableStatus, agents: list[Service], now_s: float) -> Iterator[Problem]:
    """One long handler is normal, and so is a wait for a retry. Events must be waiting behind the handler."""
    if durable.oldest_s is None or durable.abandoned_types(now_s):
        return
    restarting = bool(agents) and all(each.is_restarting for each in agents)  # These agents fetch no events.
    if not restarting and not any(each.queued or each.durables[durable.name].waiting for each in agents):
        return
    times = (one.busy_s / max(1, one.handled + one.failed) for each in agents for one in each.counters.values())
    since_s, agent, name = max(durable.oldest_s, durable.settled_s), agents[0].name, durable.name
    if now_s - since_s >= max(STALLED_S, 3 * max(times, default=0.0)):
        yield Problem(
            key=f"stalled/{name}",
            title=f"{agent} finishes no events of {name}",
            own_remedy=RESTARTS_REMEDY if restarting else "",
            since_s=since_s,
            count=durable.waiting,
            agent=agent,
            view=("agent", {"name": agent}),
            causes=(
                MAJORITY,
                "unavailable/",
                f"restart/{agent}/",
                f"retried/{name}",
                f"backlog/durable/{name}",
                f"backlog/mailbox/{agent}",
            ),
        )


def _singletons(broker: BrokerObserver, services: Collection[Service], now_s: float) -> Iterator[Problem]:
    waiting = {each.name: each.waiting for each in broker.entities if each.home.has_one_key and each.waiting}
    states: dict[str, set[str]] = {singleton.name: set() for singleton in broker.singletons}
    for service in services:
        states.get(service.name, set()).add(service.state)
    for singleton in broker.singletons:
        name, found = singleton.name, states[singleton.name]
        # A candidate whose start keeps failing renews the lease. An agent that is no longer a singleton has no lease.
        if "running" in found or (singleton.node and not found):
            continue
        if found or name in waiting or now_s - singleton.renewed_s < RETIRED_S:
            # A singleton at a site stops renewing its lease when the uplink breaks.
            cut_off = (each for each in broker.uplinks if abs(now_s - each.silent_s - singleton.renewed_s) < CUT_OFF_S)
            error = f"Its nodes report the state {' or '.join(sorted(found))}." if found else "No node hosts it."
            yield Problem(
                key=f"singleton/{name}",
                title=f"The singleton {name} runs nowhere",
                since_s=singleton.renewed_s,
                causes=(MAJORITY, "unavailable/", *(f"uplink/{each.site}" for each in cut_off)),
                error=f"{error} Waiting events: up to {waiting[name]:,}." if name in waiting else error,
                agent=name,
            )


def expiry_problems(expiries: Iterable[ExpiryDate], now_s: float) -> Iterator[Problem]:
    """Yield the near and the past expiries. Those with one remedy, such as a missing enroller, have one cause."""
    first: dict[tuple[str, str], str] = {}
    for expiry in sorted(expiries, key=lambda each: each.expires_s):
        if expiry.expires_s - now_s <= NOTICE_S:
            past = expiry.expires_s <= now_s
            kind = "expired" if past else "expiry"
            key = f"{kind}/{expiry.node or expiry.subject}"
            date = f"{datetime.fromtimestamp(expiry.expires_s, UTC):%Y-%m-%d %H:%M} UTC"
            first.setdefault((kind, expiry.remedy), key)
            yield Problem(
                key=key,
                title=f"{expiry.subject} {'has expired' if past else 'expires soon'}",
                since_s=expiry.expires_s if past else 0.0,
                error=f"It {'expired' if past else 'expires'} on {date}.",
                own_remedy=expiry.remedy,
                causes=(first.get(("expired", expiry.remedy)) or first[kind, expiry.remedy],),
            )
