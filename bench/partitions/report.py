"""Prints the pauses, the figures and the findings of each fault, and a summary."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from .figures import FIGURES, Figure, longest_pause_s
from .history import HOSTS, Episode, History
from .promises import MUST_RESUME, Finding, Limit, Promise, check
from .terms import longest_gap_s, longest_overlap_s, work_of


@dataclass(frozen=True, slots=True)
class Verdict:
    """The promises that were broken, and the figures that missed their limits."""

    broken: frozenset[Promise]
    missed: tuple[Figure, ...]


def report(history: History) -> Verdict:
    """Check a history, and print the results."""
    findings, episodes = check(history), history.episodes()
    for episode in episodes:
        _print_episode(history, episode)
        _print_findings([finding for finding in findings if episode.contains(finding.at_s)], episode.began_s)
    if others := [finding for finding in findings if not any(each.contains(finding.at_s) for each in episodes)]:
        print("\nbetween the faults and at the end")
        _print_findings(others, None)
    identities = any(plan["identities"] for plan in history.all("plan"))
    print(f"\nsummary, {'with' if identities else 'without'} identities: {', '.join(each.fault for each in episodes)}")
    for each in history.all("unprepared"):
        holds = "held" if each["holds"] else "did not hold"
        print(f"  warning: before a fault, host 1 {holds} its leases and key, and this work was idle: {each['idle']}")
    missed = _print_worst_figures(history, episodes)
    _print_singleton(history, episodes)
    rules = {finding.rule for finding in findings}
    for title, kind in (("documented limits", Limit), ("broken promises", Promise)):
        names = [rule.value for rule in kind if rule in rules]
        print(f"  {title}: {len(names) or 'none'}", *names, sep="\n    ")
    return Verdict(frozenset(rule for rule in Promise if rule in rules), missed)


def _print_episode(history: History, episode: Episode) -> None:
    fault_s, recovery_s = episode.healed_s - episode.began_s, episode.until_s - episode.healed_s
    print(f"\n{episode.fault} for {fault_s:.0f} s, then {recovery_s:.0f} s of recovery")
    print(f"  {'longest pause':16}", *(f"{host:>8}" for host in HOSTS))
    for kind in MUST_RESUME:
        print(f"  {kind:16}", *(f"{_seconds(longest_pause_s(history, episode, kind, host)):>8}" for host in HOSTS))
    for figure in FIGURES:
        if figure.applies(episode):
            print(f"  {_figure_line(figure, figure.measure(history, episode))}")
    _print_singleton(history, [episode])


def _print_singleton(history: History, episodes: Sequence[Episode]) -> None:
    work, saves = work_of(history), history.all("till saved")
    for title, values in (
        ("overlap of two holders", [longest_overlap_s(history, each) for each in episodes]),
        ("pause of handlers and ticks", [longest_gap_s(work, each) for each in episodes]),
        ("time between two saves", [longest_gap_s(saves, each) for each in episodes]),
    ):
        print(f"  singleton, longest {title}: {_seconds(max(values))}")


def _print_findings(findings: Sequence[Finding], origin_s: float | None) -> None:
    for rule in (*Limit, *Promise):
        if hits := [finding for finding in findings if finding.rule is rule]:
            label = "BROKEN" if isinstance(rule, Promise) else "limit"
            first_s, last_s = (hit.at_s - (origin_s or 0.0) for hit in (hits[0], hits[-1]))
            when = "" if origin_s is None else f", from {first_s:.1f} to {last_s:.1f} s"
            details = list(dict.fromkeys(hit.detail for hit in hits))
            print(f"  {label}: {rule.value} ({len(hits)}x{when})", *details[-3:], sep="\n      ")


def _print_worst_figures(history: History, episodes: Sequence[Episode]) -> tuple[Figure, ...]:
    """Print the worst value of each figure, and return the figures that missed their limits."""
    missed: list[Figure] = []
    for figure in FIGURES:
        if values := [(figure.measure(history, each), each.fault) for each in episodes if figure.applies(each)]:
            worst_s, fault = max(values)
            print(f"  {_figure_line(figure, worst_s)}" + ("" if figure.fault else f", in the fault {fault}"))
            if worst_s > figure.limit_s:
                missed.append(figure)
    return tuple(missed)


def _figure_line(figure: Figure, value_s: float) -> str:
    verdict = "met" if value_s <= figure.limit_s else "MISSED"
    return f"{figure.title}: {_seconds(value_s)} (at most {figure.limit_s:g} s: {verdict})"


def _seconds(value_s: float) -> str:
    return "never" if math.isinf(value_s) else f"{value_s:.1f} s"
