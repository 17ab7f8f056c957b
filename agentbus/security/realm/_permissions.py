"""A realm's layout, and the subjects that each role may publish and subscribe to. This module does no I/O.

A pattern may contain template variables of nats-server. ``{{name()}}`` is the node's name, ``{{tag(agent)}}`` is each
agent that it may host, and ``{{tag(job)}}`` is each of its sharding jobs. A pattern with several variables stands for
every combination, and a pattern with a tag that the node lacks matches nothing. The JetStream API is allowed by stream
and verb, and never as ``$JS.API.>``, which would let a node read and purge every stream.

Invariants:

* Nobody may subscribe to another node's inbox, or publish below ``{realm}.in.NODE.own`` (six or more tokens), where a
  node receives the broker's own replies. Replies of agents use subjects of four or five tokens, and count only if the
  requested agent has signed them.
* No role has ``allow_responses``, which lets a receiver publish to any reply subject. A node could otherwise send a
  request with the reply subject ``$JS.API.STREAM.PURGE.X``, and so purge a stream.
* Only `operator` and `enroller` may create, change, purge or delete a stream, because a stream's settings can copy
  another stream's messages to subjects that more nodes may read.
* The broker refuses other ways to read a stream, such as direct gets, mirrors, sources and alternative consumer names.
  Only `operator` may take snapshots.
* No role may use a direct get, even on a stream that it may read. The reply repeats a stored body and its headers under
  the reply subject, so a member could publish anything on any subject of the users' account.
* Streams are in a separate NATS account without users, because JetStream replies to any reply subject without checking
  permissions. In a shared account, an agent could have a reply overwrite another agent's entry in a bucket.
* No stream allows rollups or message schedules, with which a write reaches other subjects.
* Data that only one node may write has that node's name in its subject, because the broker cannot check payloads.
* A node writes its claims on durable events, its records of calls, the content of large events, and its history under
  its own name. Only `operator` reads the history.
* Only `operator` and `enroller` read the register of members, and only `enroller` writes the records of nodes.
* Only nodes that are enrolled for a job may use its streams and leases. Only nodes that are enrolled for an agent with
  an escrow ledger's name may write that ledger's bucket.
* Only nodes that are enrolled for an entity's name may use its bucket, markers and forwarded requests. These subjects
  have the token ``entity-NAME``, so that the agent name ``*`` matches none of them.
* An agent with one key stores its state below its own name, and writes only the marker ``checkpoint.NAME``.

Reference: NATS documentation, "Authorization" and "Scoped signing keys". docs/wire.md lists the subjects.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from ..._support._storage_defaults import ENTITY_PREFIX, GATEWAY_BUCKET, ONE_KEY_MARKER
from ..._support._subjects import check_name
from ...errors import ConfigurationError

NODE = "{{name()}}"
AGENT = "{{tag(agent)}}"
JOB = "{{tag(job)}}"
ENROL_TYPE = "agentbus-wire-v1-EnrolmentRequest"
"""The type of an enrolment request, as a token of a subject."""
RENEW_USER_TYPE = "agentbus-wire-v1-RenewUser"
APPROVING = ("agentbus-wire-v1-WaitingRequest", "agentbus-wire-v1-AnswerRequest")
"""The types of an approver's requests."""
ROLES = ("agent", "approver", "enroller", "joiner", "observer", "operator")
_READ = ("STREAM.INFO.{s}", "STREAM.MSG.GET.{s}")
_CONSUME = ("CONSUMER.CREATE.{s}.*", "CONSUMER.INFO.{s}.*", "CONSUMER.MSG.NEXT.{s}.*")
_MAKE = ("STREAM.CREATE.{s}", "STREAM.UPDATE.{s}")
_RULE = ("STREAM.PURGE.{s}", "STREAM.MSG.DELETE.{s}", "STREAM.DELETE.{s}", "CONSUMER.DELETE.{s}.*")
_VERIFY_STORE = ("STREAM.INFO.{s}", "CONSUMER.CREATE.{s}.*", "CONSUMER.INFO.{s}.*")
"""The calls with which a machine compares its store with the other replicas. They apply to all streams, because
the store also holds the streams of removed buckets."""
_ADMINISTER = (
    *(f"$JS.API.{call}" for call in ("INFO", "STREAM.LIST", "STREAM.NAMES", "CONSUMER.LIST.*", "CONSUMER.PAUSE.*.*")),
    *(f"$JS.API.STREAM.{verb}.*" for verb in ("INFO", "UPDATE", "SNAPSHOT")),
    "$JS.SNAPSHOT.ACK.>",
)
"""The calls with which an operator inspects, enlarges and backs up all streams, including those of removed buckets."""
_CHECKPOINT_KEYS = ("0", "0.*", "1", "1.*", "kept.>", "state.>")
"""The keys below an agent's name that ``agentbus checkpoint`` writes."""
SERVICES = ("$JS.API.>", "$JS.ACK.>", "$JS.FC.>", "$JS.SNAPSHOT.>", "$KV.>")
KINDS = ("log", "dead", "seen", "content", "epochs", "shard", "history", "register", "marker")
"""The kinds of streams with subjects below the realm's name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Permissions:
    """The permissions of one role.

    Attributes:
        publish, subscribe: The allowed patterns. They have no queue groups, which nats-server drops beside a template
            variable.
        mute, deaf: Exceptions from `publish` and from `subscribe`.
        subscriptions: How many a connection may have; -1 for no limit.
    """

    publish: tuple[str, ...]
    subscribe: tuple[str, ...]
    mute: tuple[str, ...] = ()
    deaf: tuple[str, ...] = ()
    subscriptions: int = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """A realm's name and contents: its buckets, sharding jobs, escrow ledgers and entities.

    Enroll a node for a job to work on it, submit inputs or read results. Each such node can write the job's leases and
    logs, but can confirm results only under its own agents' names.

    If an escrow ledger and its agent have different names, enroll the node for both. The name ``*`` grants no access to
    ledgers or entities.

    Attributes:
        buckets: Maps each bucket to the patterns of the keys and leases that agents may write. ``{agent}`` stands for
            any agent of the writing node. All agents may read all keys.
        jobs: The sharded jobs.
        escrows: The escrow ledgers, which all agents may read. Writing needs an enrolment for the ledger's name, which
            the join key cannot grant.
        entities: The agent names of the entity classes. `Wanted` lists who can read their state.
        entity_sites: The site that stores each entity, by default the hub.
        rooms: The bytes for each bucket, ledger or entity. The enroller chooses unlisted sizes.
        former_jobs, former_escrows, former_entities: Removed names, which their enrolled nodes may no longer use.

    Raises:
        SubjectError, ConfigurationError: A name or a pattern is not valid, or two buckets have the same name.
    """

    realm: str
    buckets: Mapping[str, Sequence[str]] = field(default_factory=lambda: {"checkpoints": ("{agent}.>",)})
    jobs: Sequence[str] = ()
    escrows: Sequence[str] = ()
    entities: Sequence[str] = ()
    entity_sites: Mapping[str, str] = field(default_factory=dict[str, str])
    rooms: Mapping[str, int] = field(default_factory=dict[str, int])
    former_jobs: Sequence[str] = ()
    former_escrows: Sequence[str] = ()
    former_entities: Sequence[str] = ()

    def __post_init__(self) -> None:
        check_name(self.realm, "realm")
        for name in (*self.buckets, *self.jobs, *self.escrows):
            check_name(name, "bucket, job or ledger")
        for name in self.entities:
            check_name(name, "entity")
        if self.entities and (taken := [name for name in self.buckets if name.startswith(ENTITY_PREFIX)]):
            raise ConfigurationError(
                f"the bucket {taken[0]!r} starts with {ENTITY_PREFIX!r}, which is reserved in a realm with entities. "
                "Use a bucket with another name."
            )
        all_buckets = [*self.buckets, *map(leases_of, self.jobs), *map(bucket_of, self.escrows)]
        if len(set(all_buckets)) < len(all_buckets):
            raise ConfigurationError(
                f"realm {self.realm!r}: two of the buckets {', '.join(sorted(all_buckets))} have the same name"
            )
        for name, room in self.rooms.items():
            if name not in (*self.buckets, *self.escrows, *self.entities, GATEWAY_BUCKET):
                raise ConfigurationError(
                    f"realm {self.realm!r} has no entity, bucket or ledger {name!r}, so its size cannot be set"
                )
            if room < 1:
                raise ConfigurationError(f"{name}: the size is {room} bytes, but must be at least 1")
        for pattern in (pattern for keys in self.buckets.values() for pattern in keys):
            for token in pattern.split("."):
                if token not in ("*", ">", "{agent}"):
                    check_name(token, "token of a key")

    @property
    def streams(self) -> dict[str, tuple[str, ...]]:
        """Every stream of the realm, with the subjects that agents may store in it."""
        # There are streams for durable events, dead letters, voter sets, sharded jobs, buckets and escrow ledgers. One
        # further stream holds the content of large events, and another holds the history that nodes write for
        # monitoring. The records that detect replays of signed events also have their own stream, and so does each
        # entity.
        realm = self.realm
        found: dict[str, tuple[str, ...]] = {
            f"agentbus_{realm}_{kind}": (f"{realm}.{kind}.>",) for kind in ("log", "dead")
        }
        found[f"agentbus_{realm}_epochs"] = ()  # Only the enroller writes here.
        for kind in ("seen", "content", "history"):
            found[f"agentbus_{realm}_{kind}"] = (f"{realm}.{kind}.{NODE}.>",)
        for job in self.jobs:
            found |= zip(_job_streams(realm, job), _job_streams(realm, JOB).values(), strict=True)
        for bucket, keys in {GATEWAY_BUCKET: ("{agent}.>",), **self.buckets}.items():
            prefix = f"$KV.{realm}_{bucket}."
            found[f"KV_{realm}_{bucket}"] = tuple(prefix + key.replace("{agent}", AGENT) for key in keys)
        for escrow in self.escrows:
            found[f"KV_{realm}_{bucket_of(escrow)}"] = (f"$KV.{realm}_{bucket_of(AGENT)}.>",)
        for entity in self.entities:
            found[entity_stream(realm, entity)] = (f"$KV.{realm}_{ENTITY_PREFIX}{AGENT}.>",)
        return found


def register_stream(realm: str) -> str:
    """The stream that holds the register of members, which the enrollers share."""
    return f"agentbus_{realm}_register"


def leases_of(job: str) -> str:
    """The bucket of a sharding job's leases."""
    return f"shard-{job}-leases"


def bucket_of(escrow: str) -> str:
    """The bucket of an escrow ledger."""
    return f"escrow-{escrow}"


def entity_stream(realm: str, entity: str) -> str:
    """The stream of an entity's bucket."""
    return f"KV_{realm}_{ENTITY_PREFIX}{entity}"


def _job_streams(realm: str, job: str) -> dict[str, tuple[str, ...]]:
    """A job's streams, with the subjects that its workers may store in them."""
    root = f"{realm}.shard.{job}"
    return {
        f"agentbus_{realm}_shard_{job}_in": (f"{root}.in.*",),
        f"agentbus_{realm}_shard_{job}_out": (f"{root}.out.*", f"{root}.ok.*.{AGENT}"),
        f"KV_{realm}_{leases_of(job)}": (f"$KV.{realm}_{leases_of(job)}.>",),
    }


def permissions(layout: Layout) -> dict[str, Permissions]:
    """The permissions of every role."""
    realm = layout.realm
    inbox = f"{realm}.in.{NODE}.>"
    enrol = f"{realm}.any.{ENROL_TYPE}"
    for_enrollers = [f"{realm}.{scope}.{kind}" for scope in ("any", "all") for kind in (ENROL_TYPE, RENEW_USER_TYPE)]
    present = ("$SRV.>", f"{realm}.why")
    event_subjects = (f"{realm}.ev.>",)
    request_subjects = (f"{realm}.to.*.*", f"{realm}.any.*", f"{realm}.all.*", f"{realm}.call.*", f"{realm}.closed.*")
    answers = (f"{realm}.in.*.*", f"{realm}.in.*.*.*")
    journals = f"{realm}.journal.>"
    dead, seen, epochs, content = (f"agentbus_{realm}_{kind}" for kind in ("dead", "seen", "epochs", "content"))
    history, own_history = f"agentbus_{realm}_history", f"{realm}.history.{NODE}.>"
    every, register = layout.streams, register_stream(realm)
    stored = dict.fromkeys(subject for subjects in every.values() for subject in subjects)
    shards = [stream for job in layout.jobs for stream in _job_streams(realm, job)]
    entities = [entity_stream(realm, entity) for entity in layout.entities]
    used = [stream for stream in every if stream not in (dead, seen, content, history, *shards, *entities)]
    markers = [f"{realm}.marker.*.{ONE_KEY_MARKER}.{AGENT}"]
    forwarded = ()
    if entities:
        used.append(entity_stream(realm, AGENT))
        markers.append(f"{realm}.marker.*.{ENTITY_PREFIX}{AGENT}.*")
        forwarded = (f"{realm}.entity.{ENTITY_PREFIX}{AGENT}.*",)
    if layout.jobs:
        used += _job_streams(realm, JOB)
    return {
        "agent": Permissions(
            publish=(
                *event_subjects,
                *request_subjects,
                *answers,
                f"{realm}.why",
                f"{realm}.journal.{AGENT}.>",
                *stored,
                *markers,
                *forwarded,
                *_streams(used, _READ, _CONSUME),
                *_streams([seen, content], _READ),
                *_settled(used),
            ),
            subscribe=(
                inbox,
                *present,
                *event_subjects,
                f"{realm}.to.{AGENT}.*",
                f"{realm}.any.*",
                f"{realm}.all.*",
                f"{realm}.call.*",
                f"{realm}.closed.*",
                journals,
                *forwarded,
            ),
            mute=_withdrawn(layout),
            deaf=tuple(for_enrollers),
        ),
        "approver": Permissions(
            publish=(enrol, own_history, f"{realm}.in.*.keys", *(f"{realm}.all.{kind}" for kind in APPROVING)),
            subscribe=(inbox,),
            subscriptions=64,
        ),
        "observer": Permissions(
            publish=(enrol, own_history, *present, *answers), subscribe=(inbox, *present, *event_subjects)
        ),
        "joiner": Permissions(publish=(enrol,), subscribe=(inbox, *present), subscriptions=64),
        "enroller": Permissions(
            publish=(
                *event_subjects,
                *answers,
                enrol,
                "$SRV.PING",  # The migration of a site checks the versions of the nodes.
                f"{realm}.epochs.set",
                own_history,
                *_streams(every, ("STREAM.INFO.{s}",), _MAKE),
                *_streams(["*"], _VERIFY_STORE),
                *_streams([epochs], _READ[1:]),
                *trimming(layout),
                f"{realm}.register.>",
                *_streams([register], _READ, _MAKE),
            ),
            subscribe=(inbox, *present, f"{realm}.to.{AGENT}.*", *for_enrollers),
        ),
        "operator": Permissions(
            publish=(
                *event_subjects,
                *request_subjects,
                *answers,
                *present,
                f"{realm}.log.>",
                f"{realm}.dead.>",
                f"{realm}.content.>",
                *(f"{realm}.seen.{NODE}.{kind}.>" for kind in ("calls", "piece")),
                *(f"$KV.{realm}_{bucket}.*.{key}" for bucket in layout.buckets for key in _CHECKPOINT_KEYS),
                own_history,
                *_streams(every, _READ, _CONSUME, _MAKE, _RULE),
                *_settled(every),
                f"{realm}.register.operator.>",
                *_streams([register], _READ[1:], _CONSUME[:2], _RULE[-1:]),
                *_ADMINISTER,
                "$SYS.REQ.ACCOUNT.PING.CONNZ",
            ),
            subscribe=(
                inbox,
                *present,
                *event_subjects,
                *request_subjects,
                journals,
                f"{realm}.log.>",
                f"{realm}.dead.>",
            ),
        ),
    }


def trimming(layout: Layout, outboxes: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the calls with which an enroller finds the finished events, and removes them."""
    realm = layout.realm
    log, content, seen = (f"agentbus_{realm}_{kind}" for kind in ("log", "content", "seen"))
    buckets = [name for name in layout.streams if name.startswith("KV_")]  # An agent with one key can choose any.
    return (
        "$JS.API.STREAM.NAMES",
        f"$JS.API.CONSUMER.LIST.{log}",
        *_streams([log, content, seen, *outboxes, *buckets], _READ[1:]),
        *_streams([log, content, seen, *outboxes], _RULE[:1]),
        *_streams([log, *outboxes], _RULE[1:2]),
        # Temporary consumers read from the other replicas what a damaged leader has lost.
        *_streams([log, *outboxes, *buckets], _CONSUME[2:], _RULE[3:]),
    )


def _withdrawn(layout: Layout) -> tuple[str, ...]:
    """Return the subjects of removed jobs, ledgers and entities, which the templates would still allow."""
    realm = layout.realm
    found: list[str] = []
    buckets = [*map(leases_of, layout.former_jobs), *map(bucket_of, layout.former_escrows)]
    found += [f"$KV.{realm}_{bucket}.>" for bucket in buckets if bucket not in layout.buckets]
    for job in layout.former_jobs:
        streams = [stream for stream in _job_streams(realm, job) if stream not in layout.streams]
        found.append(f"{realm}.shard.{job}.>")
        found += [f"$JS.API.{verb.format(s=stream)}" for stream in streams for verb in (*_READ, *_CONSUME)]
    for entity in layout.former_entities:
        if (bucket := ENTITY_PREFIX + entity) not in layout.buckets:
            found += [f"$KV.{realm}_{bucket}.>", f"{realm}.marker.*.{bucket}.*"]
            found += _streams([entity_stream(realm, entity)], _READ, _CONSUME)
    return tuple(found)


def _streams(streams: Iterable[str], *verbs: Sequence[str]) -> tuple[str, ...]:
    """Return the JetStream API subjects for these streams and verbs."""
    return tuple(f"$JS.API.{verb.format(s=stream)}" for stream in streams for group in verbs for verb in group)


def _settled(streams: Iterable[str]) -> tuple[str, ...]:
    """Return the subjects for acknowledgements and for flow-control replies."""
    forms = ("{}", "*.*.{}")  # The newer format starts with a domain and an account.
    return tuple(
        f"$JS.{kind}.{form.format(stream)}.>" for stream in streams for kind in ("ACK", "FC") for form in forms
    )


def exports_of(realm: str, *, sites: bool = False) -> list[dict[str, str]]:
    """Return the exports of the streams' account: storing, the JetStream API, and deliveries to consumers.

    A JetStream client chooses its reply subject, and the broker checks no permission for that subject. Within one
    account, a stream would store a reply that is sent to one of its subjects, so a client could write where it has no
    permission. The streams are therefore in a separate account without users. The users' account imports the subjects
    that it needs, and replies return to the users' account, which stores nothing. With `sites`, the
    subjects of a realm with sites are exported too.

    Reference: NATS documentation, "Streams and services across accounts".
    """
    services = [
        *SERVICES,
        *(f"{realm}.{kind}.>" for kind in KINDS),
        *([f"{realm}.local.>"] if sites else []),
    ]
    inboxes = f"{realm}.in.>"
    return [
        *({"name": each, "subject": each, "type": "service", "response_type": "Stream"} for each in services),
        {"name": inboxes, "subject": inboxes, "type": "stream"},
    ]


def imports_of(realm: str, account: str, *, sites: bool = False) -> list[dict[str, str]]:
    """Return the matching imports of the users' account. `account` is the public key of the streams' account."""
    return [
        {**{key: each[key] for key in ("name", "subject", "type")}, "account": account}
        for each in exports_of(realm, sites=sites)
    ]


def without(
    layout: Layout,
    *,
    buckets: Iterable[str] = (),
    jobs: Iterable[str] = (),
    escrows: Iterable[str] = (),
    entities: Iterable[str] = (),
) -> Layout:
    """Return the layout without these contents. Raises `ConfigurationError` if one is missing."""
    gone = {"bucket": {*buckets}, "job": {*jobs}, "escrow ledger": {*escrows}, "entity": {*entities}}
    there = {
        "bucket": {*layout.buckets},
        "job": {*layout.jobs},
        "escrow ledger": {*layout.escrows},
        "entity": {*layout.entities},
    }
    for kind, names in gone.items():
        if missing := names - there[kind]:
            known = ", ".join(sorted(there[kind])) or "none"
            name, option = min(missing), kind.split()[0]
            raise ConfigurationError(
                f"realm {layout.realm!r} has no {kind} {name!r}. The realm has: {known}. To delete the data of a "
                f"removed {kind}, first add it again with --{option} {name}, and then remove it with --delete-data."
            )
    named = gone["bucket"] | gone["escrow ledger"] | gone["entity"]
    return replace(
        layout,
        buckets={name: keys for name, keys in layout.buckets.items() if name not in gone["bucket"]},
        jobs=tuple(job for job in layout.jobs if job not in gone["job"]),
        escrows=tuple(escrow for escrow in layout.escrows if escrow not in gone["escrow ledger"]),
        rooms={name: room for name, room in layout.rooms.items() if name not in named},
        former_jobs=_joined(layout.former_jobs, gone["job"]),
        former_escrows=_joined(layout.former_escrows, gone["escrow ledger"]),
        entities=tuple(entity for entity in layout.entities if entity not in gone["entity"]),
        entity_sites={entity: site for entity, site in layout.entity_sites.items() if entity not in gone["entity"]},
        former_entities=_joined(layout.former_entities, gone["entity"]),
    )


def beside(
    layout: Layout,
    *,
    buckets: Mapping[str, Sequence[str]] | None = None,
    jobs: Iterable[str] = (),
    escrows: Iterable[str] = (),
    entities: Mapping[str, str] | None = None,
    rooms: Mapping[str, int] | None = None,
) -> Layout:
    """Return the layout with these additions. An existing bucket gets the additional keys.

    `entities` maps each entity to its site, or to "" for the hub. Raises `ConfigurationError` or `SubjectError`.
    """
    entities = entities or {}
    for entity, site in entities.items():
        if entity in layout.entities and site != (home := layout.entity_sites.get(entity, "")):
            raise ConfigurationError(
                f"the state of the entity {entity!r} is stored at {home or 'the hub'}, and cannot be moved. Use "
                "another name for the entity at the other place."
            )
    keys = {name: tuple(patterns) for name, patterns in layout.buckets.items()}
    for name, patterns in (buckets or {}).items():
        keys[name] = _joined(keys.get(name, ()), patterns)
    jobs, escrows = _joined(layout.jobs, jobs), _joined(layout.escrows, escrows)
    return replace(
        layout,
        buckets=keys,
        jobs=jobs,
        escrows=escrows,
        rooms={**layout.rooms, **(rooms or {})},
        former_jobs=tuple(job for job in layout.former_jobs if job not in jobs),
        former_escrows=tuple(escrow for escrow in layout.former_escrows if escrow not in escrows),
        entities=_joined(layout.entities, entities),
        entity_sites={**layout.entity_sites, **{entity: site for entity, site in entities.items() if site}},
        former_entities=tuple(entity for entity in layout.former_entities if entity not in entities),
    )


def _joined(some: Iterable[str], others: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*some, *others)))
