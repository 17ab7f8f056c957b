// One function for each view. It receives the view's facts, the address's parameters and the allowed controls.

import { broker } from "./broker.js";
import { chart, rangeLinks } from "./charts.js";
import { deadLetter, deadLetters } from "./dead-letters.js";
import { h } from "./dom.js";
import { jobs } from "./jobs.js";
import {
  address, agentLink, ago, badge, block, clock, control, duration, failure, figures, heading, latency,
  link, nothing, number, plural, searchForm, section, sources, table, time,
} from "./parts.js";
import { problems } from "./problems.js";
import { durableTurn, key } from "./timeline.js";
import { matches, search, turns } from "./turns.js";
import { waterfall } from "./waterfall.js";

const TONES = {
  failure: "bad", lost: "bad", given_up: "bad", tool_failure: "bad", model_failure: "bad", failed: "bad", vanished: "bad",
  agreed: "bad", injected: "plain", restart: "warn", refusal: "warn", cancelled: "warn", detected: "warn",
  healing: "info", action: "info", started: "good", running: "good", done: "good", healed: "good",
};
const state = (word) => badge(String(word).replaceAll("_", " "), Object.hasOwn(TONES, word) ? TONES[word] : "plain");
const sectionIfKnown = (title, content) => content && section(title, content);
const calls = (counts) => Object.entries(counts).map(([name, count]) => (count > 1 ? `${name} × ${count}` : name)).join(", ");

/** The process of a node. Its CPU usage is known only after two polls. */
function processFacts({ host, version, cpu, memory_bytes }) {
  const values = {
    Host: host, CPU: cpu != null && `${(100 * cpu).toFixed(1)} %`, Memory: memory_bytes && `${number(memory_bytes / 2 ** 20)} MiB`, Version: version,
  };
  return h("dl.process", Object.entries(values).map(([name, value]) => h("div", h("dt", name), h("dd", value || "–"))));
}

function nodes({ nodes }) {
  const chip = (agent) => {
    const trouble = agent.problem ? "problem" : agent.state !== "running" && agent.state;
    const href = address("agent", { name: agent.name });
    return h("li", h(`a.chip${trouble && trouble !== "standby" ? ".bad" : ""}`, { href }, agent.name, trouble && ` (${trouble})`));
  };
  const step = ({ at_s, stage, text, by }) =>
    h("li", time(at_s), h("span", h(`strong.${TONES[stage]}`, stage), " ", text, by > 1 && h("span.muted", ` (${by} nodes)`)));
  const tile = (node) =>
    h(
      `li.card.tile.${TONES[node.state] ?? "plain"}`,
      { "data-key": node.key },
      h("div.row", h("h2", node.name), state(node.state)),
      node.started_s && h("p.muted.small", `up ${duration(clock.now - node.started_s)}`, node.rate != null && ` · ${plural(node.rate, "message")}/s`),
      node.process && processFacts(node.process),
      node.silent && h("p.muted.small", "does not answer"),
      node.agents.length > 0 && h("ul.chips", node.agents.map(chip)),
      node.more.length > 0 &&
        h("details", h("summary", plural(node.more.length, "more agent")), h("ul.chips", node.more.map(chip))),
      node.steps.length > 0 && h("ol.steps", node.steps.map(step)),
    );
  const well = nodes.filter((node) => ["running", "healed"].includes(node.state)).length;
  return [
    heading("Nodes", nodes.length > 0 && `${number(well)} of ${number(nodes.length)} running`),
    nodes.length ? h("ul.tiles", nodes.map(tile)) : nothing("No node in this realm is responding. Start one with agentbus run."),
  ];
}

function agent(facts, parameters) {
  const { name = "" } = parameters;
  const listed = (title, columns, rows, cells) => rows.length > 0 && section(title, table(columns, rows, cells));
  const series = (index) => facts.samples.map((sample) => ({ start: sample[3], end: sample[0], value: sample[index] }));
  return [
    heading(name || "Agent", facts.instances.length ? facts.description : !sources.unseen.length && "No agent with this name is running."),
    (facts.instances.length > 0 || facts.samples.length > 0) && [
      rangeLinks("agent", parameters),
      h("div.charts", chart("Messages a second", series(1), number, parameters), chart("Mean latency", series(2), latency, parameters)),
    ],
    listed("Behaviors", ["Behavior", "Handles", "#Handled", "#Failed", "#Mean time"], facts.behaviors, (row) => [
      h("strong", row.name), h("span.muted", row.description), number(row.handled), number(row.failed), latency(row.mean_s),
    ]),
    listed("Queues", ["Queue", "#Waiting", "#Being retried"], facts.queues, (row) => [
      row.name, number(row.waiting), row.retrying == null ? "–" : number(row.retrying),
    ]),
    listed("Limits", ["Limit", "#Waiting", "#Holding a slot", "#Started"], facts.limits, (row) => [
      row.paused ? `${row.name} (paused)` : row.name, number(row.waiting), number(row.running), number(row.started),
    ]),
    listed("Tools", ["Tool", "#Calls", "#Failed", "#Mean time"], facts.tools, (row) => [
      row.name, number(row.calls), number(row.failures), latency(row.calls ? row.busy_s / row.calls : null),
    ]),
    listed("Models", ["Model", "#Calls", "#Failed", "#Tokens", "#Cents"], facts.models, (row) => [
      row.name, number(row.calls), number(row.failures), number(row.input_tokens + row.output_tokens), number(row.cents),
    ]),
    listed("Instances", ["Node", "State", "#Restarts", "#Up"], facts.instances, (row) => [
      row.node, state(row.state), number(row.restarts), row.started_s ? duration(clock.now - row.started_s) : "–",
    ]),
    sectionIfKnown("Failures", facts.failures.length ? entries(facts.failures) : nothing("No failures in the last 24 hours.")),
  ];
}

function runningTurns(turns, controls) {
  const cancel = (turn) =>
    turn.durable && controls.includes("cancel")
      ? control("Cancel turn", "cancel", { id: turn.id, agent: turn.agent }, `Cancel this turn of ${turn.agent} permanently?`, { tone: "danger", detail: turn.id })
      : turn.durable ? "durable" : "not durable";
  const cells = (turn) => [
    link(`${turn.agent}.${turn.behavior}`, "turn", { id: turn.id }), turn.session || "–", ago(turn.started_s), cancel(turn),
  ];
  return turns.length > 0 && section("Running turns", table(["Turn", "Session", "Started", "#Control"], turns, cells, (turn) => turn.id));
}

const totals = (sum) =>
  (sum.turns > 0 || !sources.unseen.length) &&
  figures(["Turns", number(sum.turns)], ["Tool calls", number(sum.tool_calls)], ["Tokens", number(sum.tokens)], ["Cents", number(sum.cents)]);

function conversations({ running, conversations, budgets, sum }, parameters, controls) {
  const cells = (row) => [
    link(row.session || "(no session)", "conversation", { agent: row.agent, session: row.session }),
    agentLink(row.agent), ago(row.last_s), number(row.turns), number(row.failed), number(row.tool_calls),
    number(row.tokens), number(row.cents),
  ];
  const columns = ["Session", "Agent", "Last turn", "#Turns", "#Failed", "#Tool calls", "#Tokens", "#Cents"];
  const budget = (row) => [
    h("strong", row.name), row.owner, row.scope ? `${row.per} ${row.scope}` : row.per,
    h("meter", { value: row.share, low: 0.8, high: 0.99, optimum: 0, "aria-label": `Share of ${row.name} that is spent` }),
    row.spent,
  ];
  return [
    heading("Conversations", "Turns that have a session, or have called a model or a tool, in the last 24 hours"),
    totals(sum),
    runningTurns(running, controls),
    sectionIfKnown("Sessions", conversations.length ? table(columns, conversations, cells, (row) => `${row.agent} ${row.session}`) : nothing("No turn has ended yet.")),
    budgets.length > 0 && section("Budgets", table(["Budget", "Owner", "For", "Share", "#Spent"], budgets, budget)),
  ];
}

function turnTable(turns) {
  const cells = (turn) => [
    h("a", { href: address("turn", { id: turn.id }) }, time(turn.at_s)), turn.behavior, [state(turn.outcome), " ", turn.error],
    calls(turn.tools) || "–", latency(turn.duration_s), number(turn.tokens), number(turn.cents),
  ];
  return table(["Ended", "Behavior", "Outcome", "Tools", "#Duration", "#Tokens", "#Cents"], turns, cells, (turn) => turn.sequence);
}

const older = (view, parameters, before) => before > 0 && h("p.pager", link("Older entries", view, { ...parameters, before }));

function conversation({ turns, running, sum, before }, parameters, controls) {
  return [
    heading(parameters.session || "Turns without a session", ["A conversation of ", agentLink(parameters.agent)]),
    totals(sum),
    runningTurns(running, controls),
    sectionIfKnown("Turns", turns.length ? turnTable(turns) : nothing("No turns in the last 24 hours.")),
    older("conversation", parameters, before),
  ];
}

function turn(facts, { id = "" }, controls) {
  const { turns, running, tree, timeline } = facts;
  const cells = ([at, message, , answer]) => [h("span.time", at.slice(0, 12)), h("span.tree", message), answer];
  const forgotten = "No running node remembers this turn. Nodes keep their newest messages, and only until they stop.";
  const calls = section("Model calls, tool calls and approvals", waterfall(facts));
  const causes = sectionIfKnown("Causes and effects", tree.length ? table(["Time (UTC)", "Message", "Answer"], tree, cells) : nothing(forgotten));
  if (facts.matches.length) return [heading("Several turns have this id", id), matches(facts.matches)];
  if (timeline) return [durableTurn(timeline, controls), facts.steps?.length > 0 && calls, tree.length > 0 && causes];
  if (!turns.length && !running.length && !tree.length) return [heading("Turn", id), nothing("This turn is not stored, and no running node has a record of it.")];
  return [heading("Turn", id), runningTurns(running, controls), turns.length > 0 && section("Result", turnTable(turns)), calls, causes];
}

function entries(rows) {
  const what = (entry) => [
    entry.turn ? link(entry.summary, "turn", { id: entry.turn }) : entry.summary,
    entry.count > 1 && h("strong", ` × ${number(entry.count)}`),
    failure(entry.error, entry.stack),
  ];
  const cells = (entry) => [time(entry.at_s), state(entry.kind), entry.node, agentLink(entry.agent), what(entry)];
  return h("div.entries", table(["Time", "Event", "Node", "Agent", "Details"], rows, cells, (entry) => entry.sequence));
}

function history(facts, parameters) {
  const { q = "" } = parameters;
  return [
    heading("History", "Failures, restarts, turns and actions of the last 24 hours", searchForm("history", "q", q, "Search the history")),
    facts.entries.length ? entries(facts.entries) : nothing(q ? "No entry contains all these words." : "The history is empty."),
    older("history", parameters, facts.before),
  ];
}

function approvals({ calls: waiting, more, hint }, parameters, controls) {
  const buttons = (call) => {
    const decide = (label, name, tone) =>
      control(label, name, { id: call.id, sha256: call.sha256 }, `${label} this call of ${call.name}?`, { tone, detail: call.request, reason: true });
    return h("div.buttons", decide("Approve", "approve", "primary"), decide("Refuse", "refuse", "danger"));
  };
  const card = (call) =>
    h(
      "li.card",
      { "data-key": call.id },
      h("div.row", badge(call.approval, "warn"), h("h2", call.name), call.sha256 && controls.includes("approve") && buttons(call)),
      call.may_have_run && h("p", "This call was approved before, and was interrupted. It may have run."),
      h("p.muted", `Asked by ${call.asked_by} · node ${call.node} · ${duration(call.remaining_s)} left`, call.agreed && ` · approved by ${call.agreed}`),
      call.sha256 ? block(call.request) : link(`Show the request (${plural(call.bytes, "byte")})`, "approvals", { id: call.id }),
    );
  return [
    heading("Approvals", "Calls that wait for a person"),
    more > 0 && h("p.muted", `This page omits ${plural(more, "waiting call")}. List all calls with `, h("code", "agentbus approve ls"), "."),
    waiting.length ? h("ul.stack", waiting.map(card)) : nothing("No call is waiting."),
    waiting.length > 0 && hint && h("p.pager.muted", hint),
  ];
}

/** The function of each view, and the entry of the navigation that it belongs to. */
export const VIEWS = {
  problems: [problems, "problems"],
  broker: [broker, "broker"],
  nodes: [nodes, "nodes"],
  agent: [agent, "nodes"],
  jobs: [jobs, "jobs"],
  conversations: [conversations, "conversations"],
  conversation: [conversation, "conversations"],
  search: [search, "search"],
  turns: [turns, "turns"],
  turn: [turn, "turns"],
  key: [key, "search"],
  approvals: [approvals, "approvals"],
  "dead-letters": [deadLetters, "dead-letters"],
  "dead-letter": [deadLetter, "dead-letters"],
  history: [history, "history"],
};
