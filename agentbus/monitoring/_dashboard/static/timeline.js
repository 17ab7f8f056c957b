// The timeline of a durable turn or of an entity's key, with its controls.

import { h } from "./dom.js";
import { agentLink, block, clock, control, duration, empty, failure, heading, latency, link, plural, section, table, time } from "./parts.js";
import { status, turnStatus } from "./turns.js";

const due = (at) => (at > clock.now ? `in ${duration(at - clock.now)}` : `${duration(clock.now - at)} ago`);
const message = (title, text) => text !== undefined && section(title, h("div.card.text", block(text)));
const gaps = (timeline) => timeline.gaps.map((gap) => h("p.pager.muted", gap));

function entryTable(entries) {
  const letter = (entry) => entry.kind === "failure" && entry.status.split(" ").pop();
  const details = (entry) => [
    h("span.muted", [
      entry.ended_s && `took ${latency(entry.ended_s - entry.time_s)}`,
      entry.due_s && !entry.ended_s && `due ${due(entry.due_s)}`,
      entry.attempts && plural(entry.attempts, "failed attempt"),
      entry.winners && `done by ${entry.winners.join(", ")}`,
    ].filter(Boolean).join(" · ")),
    entry.value && h("span.tree", entry.value),
    failure(entry.error),
  ];
  const cells = (entry) => [
    time(entry.time_s), entry.kind, h("strong", entry.name),
    letter(entry) ? link(entry.status, "dead-letter", { number: letter(entry) }) : status(entry.status),
    entry.node, details(entry),
  ];
  return h("div.timeline", table(["Time", "Kind", "Name", "Status", "Node", "Details"], entries, cells));
}

const omitted = (timeline) =>
  timeline.omitted > 0 && h("p.pager.muted", `The first ${plural(timeline.omitted, "line")} are not shown. Run agentbus show to see them.`);

/** The decisions that an error can ask for. Their labels name the options that the error's text names. */
export function otherRetries(action, body, what) {
  const option = (label, flag, change, explanation) =>
    h(
      "li",
      control(label, action, { ...body, ...change }, `Retry ${what}?`, { detail: explanation, tone: "danger", force: !change.force }),
      h("span", h("code", flag), " ", explanation),
    );
  return h(
    "details.options",
    h("summary", "More options, if the work was stopped or a retry was refused"),
    h(
      "ul",
      option("Use the recorded calls", "--recorded", { resolution: "recorded" }, "The recorded calls replace the calls that differ."),
      option("Treat as new work", "--as-new", { resolution: "new" }, "Calls that differ or were undone also take effect."),
      option("Force", "--force", { force: true }, "The retry starts even if it can repeat or skip an effect."),
    ),
  );
}

export function durableTurn(timeline, controls) {
  const { name, stage, place } = timeline;
  const handler = `${timeline.agent}.${timeline.method ?? ""}`;
  const detail = `${name} of ${handler}`;
  const mayRetry = stage === "failed" && controls.includes("retry-turns");
  const mayCancel = ["running", "waiting"].includes(stage) && controls.includes("cancel");
  const buttons = h(
    "div.buttons",
    mayRetry && control("Retry", "retry-turns", place, "Run this turn again? Its finished steps keep their results.", { detail, tone: "primary" }),
    mayRetry && control("Dismiss", "dismiss-turns", place, "Remove this turn from the list permanently?", { detail, tone: "danger" }),
    mayCancel && control("Cancel turn", "cancel", place, "Cancel this turn permanently? Its finished steps are not undone.", { detail, tone: "danger" }),
  );
  const unlisted = "This turn was dismissed or repeated, or its caller has received the error.";
  return [
    heading(`Turn ${name}`, [agentLink(timeline.agent), timeline.method && `.${timeline.method}`, name !== timeline.id && ` · ${timeline.id}`], buttons),
    h(
      "div.card.outcome",
      h("div.row", turnStatus(timeline.status, stage), timeline.status === "failed" && stage === "ended" && h("span.muted", unlisted)),
      failure(timeline.error),
      mayRetry && otherRetries("retry-turns", place, `the turn ${name}`),
    ),
    section("Timeline", entryTable(timeline.entries), omitted(timeline), gaps(timeline)),
    message("Request", timeline.input),
  ];
}

function blockerCard({ event, failures, since_s, error, stack }, { agent, id }, controls) {
  const work = event ? `Event ${event}` : "A reminder";
  const question = "Turn this work into a dead letter, so that the key can continue?";
  return h(
    `div.card.problem.${failures ? "bad" : "info"}`,
    h(
      "div.row",
      h("h2", failures ? `${work} blocks this key` : `${work} is being handled, or is waiting for a copy of the entity`),
      controls.includes("skip") && control("Skip", "skip", { agent, key: id }, question, { detail: `${work} of the key ${id}`, tone: "danger" }),
    ),
    h("p.muted", failures > 0 && [plural(failures, "failed attempt"), " since ", time(since_s), ". "], "The key's later messages wait for it."),
    error && [h("p.advice", `The latest failure of ${agent}, which may be for a different key:`), failure(error, stack)],
  );
}

export function key({ timeline, blocker, searched }, { agent = "", key: name = "" }, controls) {
  const title = `Key ${name}`;
  if (!timeline) return [heading(title, agent), empty("The realm has no such entity, or the key is invalid.")];
  const reminders = timeline.entries.filter((entry) => entry.kind === "reminder");
  const others = timeline.entries.filter((entry) => entry.kind !== "reminder");
  const reminder = (entry) => [h("strong", entry.name), h("span.time", due(entry.time_s)), entry.status, h("span.tree", entry.value)];
  return [
    heading(title, [agentLink(timeline.agent), " ", status(timeline.status)]),
    blocker && blockerCard(blocker, timeline, controls),
    message("State", timeline.state) || section("State", empty("This key has no stored state.")),
    reminders.length > 0 && section("Reminders", table(["Reminder", "Due", "Status", "Message"], reminders, reminder)),
    section(
      "Timeline",
      !searched && h("p.card", "The dashboard is still searching the log for this key's events."),
      others.length ? entryTable(others) : searched && empty("The log has no events for this key."),
      omitted(timeline),
      gaps(timeline),
    ),
  ];
}
