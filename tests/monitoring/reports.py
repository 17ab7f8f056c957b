"""Read the problems that nodes report, as ``agentbus doctor`` and the dashboard do."""

from agentbus import Node
from agentbus._inspection._discovery import read_problems
from agentbus._inspection._problem_tracking import Problem
from agentbus._inspection._queries import CommandConnection
from agentbus._inspection._reported_problems import with_reports
from agentbus.runtime._discovery_protocol import PROBLEMS


async def root_problems(observer: Node) -> list[Problem]:
    link = CommandConnection(observer.transport, "doctor", observer.subjects.realm)
    replies = await link.collect("$SRV.STATS", PROBLEMS, timeout_s=1)
    reports = [each for each in read_problems(replies) if each.count]
    return [each for each in with_reports((), reports, 0) if not each.causes]
