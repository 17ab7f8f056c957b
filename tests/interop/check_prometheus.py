"""A real Prometheus scrapes a node and answers the Grafana dashboard's queries, and promtool tests the alert rules."""

import asyncio
import json
import re
import subprocess
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest
import yaml
from google.protobuf.wrappers_pb2 import StringValue

import agentbus.monitoring
from agentbus import HandlerFailed, Node
from agentbus._inspection._problem_definitions import DEFINITIONS
from agentbus.monitoring import Monitor
from agentbus.testing import Cluster
from bench.incidents.shop import Billing, Order
from bench.incidents.watch import Watch
from harness.nats_server import free_port
from harness.waiting import poll_until
from tests.cli.tabs import Tabs
from tests.monitoring.shop import Assistant, Clerk, Library, Packer, chat, get

CONFIG = Path(agentbus.monitoring.__file__).with_name("config")
ALERTS = CONFIG / "alerts.yml"
FAILED, DROPPED = (f'agentbus_messages_total{{outcome="{outcome}"}}' for outcome in ("failed", "dropped"))
CASES = {
    # For each alert: series with one value a minute, for a healthy node and for a node in trouble at minute 90.
    "AgentbusDisconnected": {"agentbus_node_connected": ("1x89 0", "1x85 0x5")},
    "AgentbusAgentGivenUp": {'agentbus_agents{state="failed"}': ("0x90", "0x88 1 1")},
    "AgentbusAgentRestarts": {"agentbus_restarts_total": ("3x90", "3x85 4x5")},
    "AgentbusHandlersFail": {FAILED: ("0+5x90", "0+5x80 450+50x10")},
    "AgentbusMessagesDropped": {DROPPED: ("7x90", "7x85 9x5")},
    "AgentbusQueueGrows": {"agentbus_queued_messages": ("0x80 50+50x3 0x6", "0x70 20+20x20")},
    "AgentbusBacklogGrows": {"agentbus_durable_waiting_events": ("9000-100x90", "0x70 100+100x20")},
    "AgentbusEventsRetried": {"agentbus_durable_retrying_events": ("0x85 1x5", "0x60 1x30")},
    "AgentbusDeadLetters": {"agentbus_dead_letters_total": ("2x90", "2x85 3x5")},
    "AgentbusEventsLost": {"agentbus_lost_events_total": ("0x90", "0x10 5x80")},
    "AgentbusCannotStore": {"agentbus_node_storage_outages_total": ("1x90", "1x87 2x3")},
    "AgentbusEntityLacksType": {"agentbus_entity_missing_types": ("0x88 1 1", "0x80 1x10")},
    "AgentbusEntityCannotCommit": {"agentbus_entity_bucket_full": ("0x90", "0x88 1 1")},
    "AgentbusRemindersOverdue": {"agentbus_entity_overdue_reminders": ("0x88 9 9", "0x80 9x10")},
    "AgentbusCallsFail": {'agentbus_node_problem{kind="calls"}': ("1x60 stale", "1x90")},
    "AgentbusHandlerStuck": {'agentbus_node_problem{kind="stuck"}': ("1x60 stale", "1x90")},
    "AgentbusEventLoopBlocked": {'agentbus_node_problem{kind="blocked"}': ("1x60 stale", "1x90")},
    "AgentbusCrashLoop": {"agentbus_worker_restarts_total": ("0x87 1x3", "0x85 1+1x5")},
    "AgentbusWorkersDown": {
        'agentbus_worker_up{worker="1"}': ("0x90", "0x90"),
        'agentbus_worker_up{worker="2"}': ("1x90", "1x85 0x5"),
    },
    "AgentbusDashboardDown": {"up": ("1x90", "1x85 0x5"), "agentbus_realm_connected": ("1x90", "1x85")},
    **{
        f"Agentbus{kind.title()}Fails": {
            f"agentbus_{kind}_calls_total": ("0+10x90", "0+10x90"),
            f"agentbus_{kind}_failures_total": ("0+1x90", "0x70 5+5x20"),
        }
        for kind in ("tool", "model")
    },
}


def promtool(*words, text=None):
    done = subprocess.run(["promtool", *map(str, words)], input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.timeout(600)  # promtool evaluates every rule for every minute of every case.
def test_each_alert_fires_in_trouble_and_only_then(tmp_path):
    assert set(CASES) == {rule["alert"] for rule in yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]}
    of_realm = [
        (each.alert, {f'agentbus_realm_problem{{realm="shop",kind="{kind}",title="t"}}': ("1x60 stale", "1x90")})
        for kind, each in DEFINITIONS.items()
        if each.alert
    ]
    never_reached = "AgentbusDashboardDown", {'up{job="agentbus-realm"}': ("1x90", "0x90")}
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": name, "values": values[trouble]} for name, values in series.items()],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": "90m",
                    "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}] if trouble else [],
                }
            ],
        }
        for alert, series in (*CASES.items(), *of_realm, never_reached)
        for trouble in (False, True)
    ]
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": tests}))
    promtool("test", "rules", tmp_path / "tests.yml")


def answer(port, query):
    """Return the values of a query, or an empty list while Prometheus starts."""
    try:
        address = f"http://127.0.0.1:{port}/api/v1/query?{urlencode({'query': query})}"
        with build_opener(ProxyHandler({})).open(address, timeout=30) as reply:
            return [series for series in json.load(reply)["data"]["result"] if series["value"][1] != "NaN"]
    except OSError:
        return []


async def test_prometheus_answers_each_query_of_the_dashboard_with_data(tmp_path):
    dashboard = json.loads((CONFIG / "grafana.json").read_text())
    targets = [target for panel in dashboard["panels"] for target in panel["targets"]]
    assert {target["datasource"]["uid"] for target in targets} == {"${datasource}"}
    queries = [re.sub(r"\$__\w+", "1m", target["expr"]).replace("$instance", ".*") for target in targets]
    # The variable `instance` and the alert rules must name metrics that exist, too.
    names = set(re.findall(r"agentbus_\w+", ALERTS.read_text() + json.dumps(dashboard["templating"])))
    names = {
        name for name in names if not name.startswith(("agentbus_realm_", "agentbus_worker_"))
    }  # of other programs
    missing, port, monitor = {*queries, *names}, free_port(), Monitor(port=0)

    async with Node("memory://", agents=[Library(), Assistant(), Clerk(), Packer(), Tabs(), monitor]) as node:
        scrape = {"job_name": "agentbus", "static_configs": [{"targets": [monitor.url.removeprefix("http://")]}]}
        config = {"global": {"scrape_interval": "1s"}, "rule_files": [str(ALERTS)], "scrape_configs": [scrape]}
        (tmp_path / "prometheus.yml").write_text(json.dumps(config))
        options = ("--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address=127.0.0.1:{port}")
        prometheus = await asyncio.create_subprocess_exec("prometheus", *options, cwd=tmp_path)
        try:
            deadline_s = asyncio.get_running_loop().time() + 90
            while missing and asyncio.get_running_loop().time() < deadline_s:
                await chat(node, "broken", session="")
                with pytest.raises(HandlerFailed):
                    await node.request(StringValue(value="fail"), StringValue, to="clerk")
                missing = {query for query in missing if not await asyncio.to_thread(answer, port, query)}
        finally:
            prometheus.kill()
            await prometheus.wait()
        _, text = await get(monitor.url, "/metrics")
    assert not missing
    promtool("check", "metrics", text=text)


async def test_a_backlog_without_a_subscriber_fires_an_alert_that_names_it(tmp_path):
    async with Cluster(1) as cluster, Watch(tmp_path, "--url", cluster.url, scrape_s=1) as watch:
        async with Node(cluster.url, agents=[Billing()]):
            pass
        async with Node(cluster.url) as shop:
            await shop.publish(Order(number=1), durable=True)
        await poll_until(lambda: watch.alerted("No agent subscribes to billing"), poll_s=0.2)
        assert [each["labels"]["alertname"] for each in await watch.alerts()] == ["AgentbusNoSubscriber"]
        promtool("check", "metrics", text=(await watch.page.get("/metrics")).text)
