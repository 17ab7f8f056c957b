// The list of turns, and the results of the search.

import { h } from "./dom.js";
import { address, ago, badge, empty, heading, link, nothing, number, pager, plural, searchForm, table } from "./parts.js";

const TONES = {
  failed: "bad", retrying: "bad", running: "info", busy: "info", waiting: "warn", unread: "warn", unfinished: "warn",
  done: "good", completed: "good", idle: "good",
};
const FILTERS = { "": "All", running: "Running", waiting: "Waiting", failed: "Failed", ended: "Ended" };

export const status = (word) => word && badge(word, Object.hasOwn(TONES, word) ? TONES[word] : "plain");

/** A turn that has failed, but is not listed as failed, needs no operator. */
export function turnStatus(state, stage) {
  if (stage !== "ended") return status(stage ?? state);
  return state === "failed" ? badge("failed, not listed") : status(state);
}

export const stillReading = ({ complete }) => !complete && h("p.card", "The dashboard has not read all turns yet, so some may be missing.");

const rowKey = (row) => JSON.stringify(row.view);

export function turns(facts, { state = "", q = "" }) {
  const { rows, counts } = facts;
  const count = (name) => (name ? counts[name] ?? 0 : Object.values(counts).reduce((sum, each) => sum + each, 0));
  const filter = ([name, label]) =>
    h("a.chip", { href: address("turns", { state: name, q }), "aria-current": name === state && "true" }, label, h("span.count", number(count(name))));
  const cells = (row) => [link(row.name, ...row.view), row.handler, turnStatus(row.state, row.stage), h("span.time", ago(row.at_s)), row.error];
  return [
    heading("Turns", "Durable turns, most recently changed first", searchForm("turns", "q", q, "Method, id or error", { state })),
    h("div.ranges.filters", { role: "group", "aria-label": "Filter by state" }, Object.entries(FILTERS).map(filter)),
    stillReading(facts),
    rows.length ? table(["Turn", "Method", "State", "Changed", "Error"], rows, cells, rowKey) : facts.complete && nothing("No stored turn matches."),
    pager("turns", { state, q }, facts),
  ];
}

export function matches(rows) {
  const cells = (row) => [link(row.name, ...row.view), row.kind, row.handler, turnStatus(row.state, row.stage), row.error];
  return table(["Match", "Kind", "Handler", "State", "Error"], rows, cells, rowKey);
}

export function search(facts, { q = "" }) {
  const { rows, more, entities } = facts;
  const trimmed = q.trim();
  if (!q) return [heading("Search"), empty("Enter a turn's id, the id of a request, or an entity's key.")];
  const none = "No stored turn, request, key or dead letter has this id. After a turn ends, it is kept for a day if its request has an id, and otherwise for an hour.";
  return [
    heading("Search", q),
    stillReading(facts),
    rows.length ? matches(rows) : facts.complete && nothing(none),
    more > 0 && h("p.pager", link(`${plural(more, "more dead letter")}`, "dead-letters", { q: trimmed })),
    !rows.length && h(
      "p.links",
      link("Search the turns for this text", "turns", { q: trimmed }),
      link("Search the failed work", "dead-letters", { q: trimmed }),
      entities.map((agent) => link(`Events of a deleted key of ${agent}`, "key", { agent, key: trimmed })),
      q !== trimmed && entities.map((agent) => link(`Events of the deleted key “${q}” of ${agent}`, "key", { agent, key: q })),
    ),
  ];
}
