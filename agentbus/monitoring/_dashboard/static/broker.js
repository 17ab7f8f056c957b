// The view of the broker: durable names, entities, servers, sites, singletons, streams and expiry dates.

import { h } from "./dom.js";
import { agentLink, badge, clock, duration, empty, heading, number, plural, searchForm, section, sources, table } from "./parts.js";

const TROUBLES = { lost: "lost events", at_risk: "at risk", no_subscriber: "no subscriber" };
const NOTICE_S = 30 * 86400;

function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${number(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

const count = (value) => (value == null ? "unknown" : number(value));
/** A server without a name goes by its long random id. */
const serverName = (name) => (/^N[A-Z2-7]{55}$/.test(name) ? `${name.slice(0, 8)}…` : name);
const spaced = (items) => items.flatMap((item) => [item, " "]);

const durable = (row) => [
  [h("strong", row.name), " ", spaced(row.troubles.map((kind) => badge(TROUBLES[kind], "bad")))],
  h("span.muted", row.types.join(", ")),
  row.agents.length ? spaced(row.agents.map(agentLink)) : row.pulling ? "unknown" : "none",
  number(row.waiting),
  row.oldest_s == null ? "–" : duration(clock.now - row.oldest_s),
];

const server = (row) => [
  h("strong", serverName(row.name)),
  badge(row.healthy ? "up" : row.online ? "replicas offline" : "down", row.healthy ? "good" : "bad"),
  row.host || "–",
  row.version || "–",
];

const site = (row) => [
  h("strong", row.site),
  badge(row.link, { up: "good", down: "bad" }[row.link] ?? "warn"),
  row.silent_s == null ? "unknown" : `${duration(row.silent_s)} ago`,
  count(row.at_site),
  count(row.at_hub),
];

const singleton = (row) => [
  agentLink(row.name),
  row.node || `none for ${duration(clock.now - row.renewed_s)}`,
];

const entity = (row) => [
  agentLink(row.name),
  [
    Object.entries(row.holders).map(([node, partitions]) => `${node} (${partitions})`).join(", "),
    row.unheld > 0 && [" ", badge(`${row.unheld} without a holder`, "bad")],
  ],
  number(row.waiting),
  count(row.overdue),
];

const stream = (row) => [
  h("strong", row.name),
  serverName(row.leader) || badge("unavailable", "bad"),
  [number(row.replicas), row.offline.length > 0 && [" ", badge(`${row.offline.length} offline`, "bad")]],
  number(row.lag),
  number(row.messages),
  size(row.bytes) + (row.max_bytes > 0 ? ` of ${size(row.max_bytes)}` : ""),
];

function expiry(row) {
  const left = row.expires_s - clock.now;
  const text = left > 0 ? `in ${duration(left)}` : "expired";
  return [row.subject, new Date(row.expires_s * 1000).toISOString().slice(0, 10), left > NOTICE_S ? text : badge(text, left > 0 ? "warn" : "bad")];
}

export function broker(facts, { q = "" }) {
  const listed = (title, columns, rows, cells, more = 0) =>
    rows.length > 0 &&
    section(title, table(columns, rows, cells), more > 0 && h("p.pager.muted", `${plural(more, "more row")} are not shown. Use the filter.`));
  const unreadable = Object.entries(facts.unreadable);
  const none = q ? "No durable name contains this text." : "No agent has subscribed to durable events.";
  return [
    heading("Broker", "What the servers store, whether or not agents run", searchForm("broker", "q", q, "Filter durable names and streams")),
    unreadable.map(([part, error]) => h("p.card.problem.warn", h("strong", `${part}: not current. `), error)),
    listed("Durable names", ["Name", "Types", "Subscribers", "#Waiting", "#Oldest"], facts.durables, durable, facts.more_durables) ||
      (!unreadable.length && !sources.unseen.length && !facts.entities.length && section("Durable names", empty(none))),
    listed("Entities", ["Agent", "Holders (partitions)", "#Waiting", "#Overdue reminders"], facts.entities, entity),
    listed("Servers", ["Server", "State", "Host", "Version"], facts.servers, server),
    listed("Sites", ["Site", "Uplink", "Last contact", "#Waiting at site", "#Waiting at hub"], facts.sites, site),
    listed("Singletons", ["Agent", "Node"], facts.singletons, singleton),
    listed("Streams", ["Stream", "Leader", "#Replicas", "#Lag", "#Messages", "#Size"], facts.streams, stream, facts.more_streams),
    listed("Expiry dates", ["Certificate or identity", "Date", "#Expires"], facts.expiries, expiry),
  ];
}
