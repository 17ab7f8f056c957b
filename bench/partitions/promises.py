"""Checks a history against the promises of the manual.

A call that failed may or may not have taken effect, so only acknowledged calls and refusals count as evidence. Two
calls are ordered only if one ended before the other began. Some findings are limits that the manual documents. They
have names of their own, and do not fail a run.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from enum import Enum
from itertools import accumulate, pairwise, product

from .history import FUNDS, HOSTS, MAJORITY, VICTIM, History, Record, next_host

MUST_RESUME: tuple[str, ...] = (
    *("publish", "write", "input", "read", "confirmed read", "swap", "lock"),
    *("job", "pay", "hold", "settle", "held", "turn", "save", "append", "note"),
)
"""The kinds of calls that must succeed again on every host after every fault."""
REPLICAS = 3
CHUNKS = "012"
"""The chunks of the streaming reply of every turn."""
HANDOVER_S = 2.0
"""How old a plain read may be without a fault, while a leader hands over."""


class Promise(Enum):
    """The promises. Each value describes the violation."""

    EVENT_HANDLED = "an acknowledged event is never handled"
    ONE_SWAP_WINS = "two swaps win on one revision"
    REFUSED_SWAP_INVISIBLE = "a refused swap is visible"
    SWAP_KEPT = "an acknowledged swap is never seen"
    SWAPS_LINEARIZABLE = "swaps are not linearizable"
    CONFIRMED_READ = "a confirmed read is not linearizable"
    PLAIN_READ = "a plain read is out of date without a fault"
    WATCH_ORDERED = "a watch goes back"
    WATCH_CURRENT = "a watch misses the last value"
    ONE_LEASE_HOLDER = "a former holder is sure of a lease"
    ONE_HANDLER = "two handlers run for one key"
    ONE_WINNER = "a job does not have exactly one winner"
    TURN_REPLY = "the reply of a turn is wrong"
    TURN_RUNS = "a turn that may not be repeated never runs"
    NO_RESTART = "a healthy node is restarted"
    NO_REHOST = "the work of a healthy node is moved"
    MEMBERS_CONVERGE = "the member lists do not converge"
    HELD_CURRENT = "escrow reports an earlier state of a hold"
    BOOKS = "the books differ from the receipts"
    SHARDED_RESULTS = "the results of the sharded job differ from those of one loop"
    CHECKPOINT_RESTORED = "a successor does not restore the full count"
    COUNTED_ONCE = "the singleton does not count a stored event exactly once"
    ONE_HOLDER_SAVES = "two holders of the singleton both save"
    ENTITY_ONCE = "an entity does not apply an event, a reminder or a request exactly once"
    ENTITY_ORDER = "an entity handles the events of a key out of order"
    ENTITY_CURRENT = "a request to an entity misses an earlier event"
    LOG_KEEPS_RECORDS = "the audit log drops, moves or repeats a record"
    LOG_VERIFIES = "the audit log does not verify"
    WORK_RESUMES = "work does not resume after a fault"
    THREE_REPLICAS = "a stream does not have three replicas"
    FINAL_STATE = "the final state cannot be read"


class Limit(Enum):
    """The documented limits."""

    STALE_READ = "a deposed leader answers a plain read with an old value"
    PAUSED_HANDLER = "a paused process keeps its handler while another node takes the key"
    UNREACHABLE_IS_FAILED = "a node that cannot be reached counts as failed"
    MEMBERS_DISAGREE = "nodes briefly disagree about whether a node is alive"


@dataclass(frozen=True, slots=True)
class Finding:
    rule: Promise | Limit
    at_s: float
    detail: str


Findings = Iterator[Finding]


def check(history: History) -> list[Finding]:
    """Return all findings in the order of their times."""
    checks = (
        *(unhandled_events, _swaps, _confirmed_reads, _plain_reads, _watches, _leases, _handlers, _jobs_and_turns),
        *(_healing, _holds, _books, _sharded_results, _checkpoints, _audit_logs, _resumption, _replicas, _final_state),
        *(_singleton_counts, _singleton_saves, _entity_counts, _entity_order),
    )
    return sorted((finding for each in checks for finding in each(history)), key=lambda finding: finding.at_s)


def _found(rule: Promise | Limit, record: Record, detail: object) -> Finding:
    return Finding(rule, record.ended_s, f"{record.host}: {detail}")


class _Highest:
    """The highest value of a fact among the calls that ended before a given time."""

    def __init__(self, records: Iterable[Record], fact: str) -> None:
        ordered = sorted(records, key=lambda record: record.ended_s)
        self._times = [record.ended_s for record in ordered]
        self._values: list[int] = [0, *accumulate((record[fact] for record in ordered), max)]

    def before(self, time_s: float) -> int:
        return self._values[bisect_left(self._times, time_s)]


# Durable events and buckets.


def unhandled_events(history: History) -> Findings:
    handled = {record["id"] for record in history.all("handled")}
    for event in history.ok("publish"):
        if event["id"] not in handled:
            yield _found(Promise.EVENT_HANDLED, event, event["id"])


def _swaps(history: History) -> Findings:
    """A swap reads the value that it replaces, and the run ends with a read, so every stored value is seen."""
    readers = ("read", "confirmed read", "replacing", "watched")
    seen = {record["value"] for kind in readers for record in history.ok(kind)}
    swaps = sorted(history.ok("swap"), key=lambda swap: swap["revision"])
    winners = Counter(swap["expected"] for swap in swaps)
    for swap in swaps:
        if winners[swap["expected"]] > 1:
            yield _found(Promise.ONE_SWAP_WINS, swap, f"{swap['id']} on revision {swap['expected']}")
        if swap["id"] not in seen:
            yield _found(Promise.SWAP_KEPT, swap, swap["id"])
    for swap in history.all("swap"):
        if swap.error == "Conflict" and swap["id"] in seen:
            yield _found(Promise.REFUSED_SWAP_INVISIBLE, swap, swap["id"])
    for earlier, later in pairwise(swaps):
        if later["expected"] < earlier["revision"] or later.ended_s < earlier.began_s:
            yield _found(Promise.SWAPS_LINEARIZABLE, later, f"{later['id']} after {earlier['id']}")


def _confirmed_reads(history: History) -> Findings:
    reads, swaps = history.ok("confirmed read"), history.ok("swap")
    known = _Highest([*swaps, *reads], "revision")
    values = {0: "", **{swap["revision"]: swap["id"] for swap in swaps}}
    began_s = {swap["id"]: swap.began_s for swap in history.all("swap")}
    for read in reads:
        revision, value, floor = read["revision"], read["value"], known.before(read.began_s)
        if revision < floor:
            yield _found(Promise.CONFIRMED_READ, read, f"revision {revision}, although {floor} was known")
        elif values.get(revision, value) != value or began_s.get(value, 0.0) > read.ended_s:
            yield _found(Promise.CONFIRMED_READ, read, f"no swap had written {value!r} as revision {revision}")


def _plain_reads(history: History) -> Findings:
    swaps, episodes = history.ok("swap"), history.episodes()
    known = _Highest(swaps, "revision")
    for read in history.ok("read"):
        if read["revision"] < known.before(read.began_s):
            age_s = read.began_s - next(swap.ended_s for swap in swaps if swap["revision"] > read["revision"])
            excused = age_s <= HANDOVER_S or any(episode.contains(read.began_s) for episode in episodes)
            yield _found(Limit.STALE_READ if excused else Promise.PLAIN_READ, read, f"replaced {age_s:.1f} s earlier")


def _watches(history: History) -> Findings:
    last = max((swap["revision"] for swap in history.ok("swap")), default=0)
    for host in HOSTS:
        changes = history.all("watched", host)
        for earlier, later in pairwise(changes):
            if later["revision"] <= earlier["revision"]:
                yield _found(Promise.WATCH_ORDERED, later, f"revision {later['revision']} after {earlier['revision']}")
        reached = max((change["revision"] for change in changes), default=0)
        for end in history.all("successor", host):
            if reached < last:
                yield _found(Promise.WATCH_CURRENT, end, f"it reached revision {reached} of {last}")


# Leases, locks, jobs and turns.


def _leases(history: History) -> Findings:
    samples = [sample for sample in history.ok("lease") if sample["token"] is not None]
    known = _Highest(samples, "token")
    for sample in samples:
        if sample["token"] < (newest := known.before(sample.began_s)):
            yield _found(Promise.ONE_LEASE_HOLDER, sample, f"token {sample['token']} after token {newest}")


def _handlers(history: History) -> Findings:
    pauses = [episode for episode in history.episodes() if episode.fault == "pause-agents"]
    running: list[Record] = []
    for second in sorted(history.all("inside"), key=lambda record: record.began_s):
        running = [first for first in running if first.ended_s > second.began_s]
        for first in (first for first in running if first["key"] == second["key"]):
            paused = first.host == VICTIM != second.host and any(
                first.began_s < pause.healed_s and pause.began_s <= second.began_s <= pause.healed_s + HANDOVER_S
                for pause in pauses
            )
            detail = f"{second.host} began {first.ended_s - second.began_s:.1f} s before {first.host} ended"
            yield Finding(Limit.PAUSED_HANDLER if paused else Promise.ONE_HANDLER, second.began_s, detail)
        running.append(second)


def _jobs_and_turns(history: History) -> Findings:
    for job in history.ok("job"):
        if job["winners"] != 1:
            yield _found(Promise.ONE_WINNER, job, f"{job['id']} has {job['winners']}")
    finished = {record["id"] for record in history.all("finished")}
    for turn in history.all("turn"):
        if not turn.error and turn["chunks"] != CHUNKS:
            yield _found(Promise.TURN_REPLY, turn, f"{turn['id']} has the chunks {turn['chunks']!r}")
        if turn.error == "TurnInterrupted" and turn["id"] not in finished:
            yield _found(Promise.TURN_RUNS, turn, turn["id"])


# Membership and healing.


def sees_everybody(history: History, host: str, since_s: float, until_s: float = float("inf")) -> bool:
    """Return whether the host's last member list within these times is complete."""
    lists = [record["alive"] for record in history.ok("members", host) if since_s <= record.ended_s <= until_s]
    return lists[-1:] == [list(HOSTS)]


def _healing(history: History) -> Findings:
    """Host 1 cannot tell who is cut off, so it may report the others as failed. It must not act on that report."""
    for blame in history.all("blame"):
        limit = Limit.UNREACHABLE_IS_FAILED if VICTIM in (blame.host, blame["node"]) else Limit.MEMBERS_DISAGREE
        yield _found(limit, blame, f"{blame['node']} is {blame['why']}")
    for restart in history.all("restart"):
        if restart.host in MAJORITY:
            yield _found(Promise.NO_RESTART, restart, restart["why"])
    for rehost in history.all("rehost"):
        if rehost["node"] in MAJORITY:
            yield _found(Promise.NO_REHOST, rehost, f"it takes {rehost['agent'] or 'all agents'} from {rehost['node']}")
    for episode, host in product(history.episodes(), HOSTS):
        if not sees_everybody(history, host, episode.healed_s, episode.until_s):
            yield Finding(Promise.MEMBERS_CONVERGE, episode.until_s, host)


# Escrow, sharded jobs, checkpoints and audit logs.


def _holds(history: History) -> Findings:
    held_s, settled_s = ({each["id"]: each.ended_s for each in history.ok(kind)} for kind in ("hold", "settle"))
    for query in history.ok("held"):
        hold, state = query["hold"], query["state"]
        replaced_s = {"MISSING": held_s, "OPEN": settled_s}.get(state, {}).get(hold, float("inf"))
        if replaced_s < query.began_s:
            detail = f"{hold} is {state}, {query.began_s - replaced_s:.1f} s after the receipt that changed this"
            yield _found(Promise.HELD_CURRENT, query, detail)


def _books(history: History) -> Findings:
    """Every payment and every settlement moves one unit to the next host."""
    paid = Counter(receipt.host for kind in ("pay", "settle") for receipt in history.ok(kind))
    due = {host: FUNDS - paid[host] + paid[next_host(host, -1)] for host in HOSTS}
    for books in history.ok("books"):
        if books["problems"] or books["balances"] != due:
            yield _found(Promise.BOOKS, books, books["problems"] or f"{books['balances']} instead of {due}")


def _sharded_results(history: History) -> Findings:
    for outcome in history.ok("results"):
        rows: list[list[str]] = [result.split() for result in outcome["results"]]
        counts, positions = Counter(name for _, _, name in rows), Counter[str]()
        problems = [] if outcome["complete"] else ["an input has no result"]
        problems += [f"{each['id']} is missing" for each in history.ok("input") if each["id"] not in counts]
        problems += [f"{name} has {count} results" for name, count in counts.items() if count > 1]
        for shard, position, name in rows:
            positions[shard] += 1
            if int(position) != positions[shard]:
                problems.append(f"{name} has position {position} instead of {positions[shard]}")
        if problems:
            yield _found(Promise.SHARDED_RESULTS, outcome, problems[0])


def _checkpoints(history: History) -> Findings:
    """The stop may have interrupted one more count after its commit."""
    for successor in history.all("successor"):
        saved = max((save["count"] for save in history.ok("save", successor.host)), default=0)
        if successor["restored"] not in (saved, saved + 1):
            yield _found(Promise.CHECKPOINT_RESTORED, successor, f"{successor['restored']} of {saved}")


def _audit_logs(history: History) -> Findings:
    for log in history.ok("log"):
        if log["problems"]:
            yield _found(Promise.LOG_VERIFIES, log, log["problems"][0])
        names: list[str] = log["subjects"]
        subjects, counts = dict(enumerate(names)), Counter(names)
        for append in history.all("append", log.host):
            name = append["id"]
            if counts[name] > 1 or (not append.error and subjects.get(append["index"]) != name):
                yield _found(Promise.LOG_KEEPS_RECORDS, append, f"{name} is in the log {counts[name]} times")


# The singleton.


def stored_events(history: History) -> set[str]:
    """Return the events that are certainly stored. A failed publication is among them if a desk has received it."""
    return {record["id"] for record in [*history.ok("publish"), *history.all("handled")]}


def _singleton_counts(history: History) -> Findings:
    stored, attempted = stored_events(history), {event["id"] for event in history.all("publish")}
    for till in history.ok("till"):
        counts = Counter[str](till["events"])
        for name in sorted(stored | counts.keys()):
            if counts[name] != 1 or name not in attempted:
                yield _found(Promise.COUNTED_ONCE, till, f"{name} is counted {counts[name]} times")


def _singleton_saves(history: History) -> Findings:
    """The times cannot order two saves that overlap, but a later holder must have restored every successful save."""
    saves = history.all("till saved")
    known, restored = _Highest(saves, "token"), {save["token"]: save["restored"] for save in saves}
    for save in saves:
        token = save["token"]
        if token < (newest := known.before(save.began_s)):
            yield _found(Promise.ONE_HOLDER_SAVES, save, f"token {token} saved after token {newest}")
        elif any(newer > token and number < save["number"] for newer, number in restored.items()):
            yield _found(Promise.ONE_HOLDER_SAVES, save, f"a later holder lacks save {save['number']} of token {token}")


def singleton_saved(history: History, since_s: float, until_s: float = float("inf")) -> bool:
    """Return whether the singleton has saved on any host within these times."""
    return any(history.succeeded("till saved", host, since_s, until_s) for host in HOSTS)


# Entities.


def _entity_counts(history: History) -> Findings:
    """A call that failed may count once or not at all, but every event in a diary must also be relayed."""
    stored = stored_events(history)
    for diary in history.ok("diary"):
        events = {name for name in stored if name.startswith(f"{diary.host}-")} | {*diary["events"], *diary["relayed"]}
        notes = {note["id"] for note in history.ok("note", diary.host)} | {*diary["notes"]}
        for column, names in (("events", events), ("relayed", events), ("notes", notes)):
            counts = Counter[str](diary[column])
            for name in sorted(name for name in names if counts[name] != 1):
                yield _found(Promise.ENTITY_ONCE, diary, f"{name} is {counts[name]} times in {column}")


def _entity_order(history: History) -> Findings:
    """A host publishes one event at a time. The reply to a note has the number of events that the diary had then."""
    for diary in history.ok("diary"):
        places = {name: place for place, name in enumerate(diary["events"], start=1)}
        events = [event for event in history.ok("publish", diary.host) if event["id"] in places]
        for earlier, later in pairwise(events):
            if places[later["id"]] < places[earlier["id"]]:
                yield _found(Promise.ENTITY_ORDER, later, f"{later['id']} before {earlier['id']}")
        published = _Highest((replace(event, facts={"place": places[event["id"]]}) for event in events), "place")
        for note in history.ok("note", diary.host):
            if note["events"] < (least := published.before(note.began_s)):
                yield _found(Promise.ENTITY_CURRENT, note, f"{note['id']} saw {note['events']} of {least} events")


# The run as a whole.


def _resumption(history: History) -> Findings:
    for episode, kind, host in product(history.episodes(), MUST_RESUME, HOSTS):
        if not history.succeeded(kind, host, episode.healed_s, episode.until_s):
            errors = [record.error for record in history.all(kind, host) if episode.contains(record.ended_s)]
            yield Finding(Promise.WORK_RESUMES, episode.until_s, f"{host}: {kind} {''.join(errors[-1:])}".strip())
    for episode in history.episodes():
        if not singleton_saved(history, episode.healed_s, episode.until_s):
            yield Finding(Promise.WORK_RESUMES, episode.until_s, "the singleton does not save")


def _replicas(history: History) -> Findings:
    listed = {(name, count): each for each in history.all("streams") for name, count in each["replicas"].items()}
    for (name, count), listing in listed.items():
        if count != REPLICAS:
            yield Finding(Promise.THREE_REPLICAS, listing.ended_s, f"{name} has {count}")


def _final_state(history: History) -> Findings:
    """Several checks need the final state, so a history without it must not pass."""
    end_s = max((episode.until_s for episode in history.episodes()), default=0.0) + 1
    for kind, host in product(("books", "results", "till", "diary", "log", "successor"), HOSTS):
        if not history.ok(kind, host):
            errors = [record["text"] for record in history.all(kind, host)]
            yield Finding(Promise.FINAL_STATE, end_s, f"{host}: {kind} {''.join(errors[-1:])}".strip())
    if not any(listing["replicas"] for listing in history.all("streams")):
        yield Finding(Promise.FINAL_STATE, end_s, "no stream was listed")
