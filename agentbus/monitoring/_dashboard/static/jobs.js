// The view of jobs: for each type, a plot of the recent prices, the bidders, and the failed jobs.

import { percent, roundUp } from "./charts.js";
import { h } from "./dom.js";
import { agentLink, ago, badge, empty, figures, heading, latency, nothing, number, plural, searchForm, section, table, time } from "./parts.js";

const COLORS = 8; // The style sheet has the classes series-0 to series-7.
const SHOWN_FAILURES = 3;

function price(value) {
  if (value == null) return "–";
  if (value >= 1e5) return value.toLocaleString("en", { notation: value < 1e15 ? "compact" : "scientific", maximumSignificantDigits: 4 });
  return value.toLocaleString("en", value < 1 ? { maximumSignificantDigits: 3 } : { minimumFractionDigits: 2, maximumFractionDigits: 2 });
}

/** Round values for an axis that covers the prices. A step is at least 2% of the highest price. */
function ticksFor(lowest, highest) {
  const step = roundUp(Math.max((highest - lowest) / 5, highest / 50, 1e-12));
  const first = Math.max(0, Math.ceil(lowest / step) - 1);
  return highest ? Array.from({ length: Math.floor(highest / step) + 2 - first }, (_, index) => (first + index) * step) : [0, 1];
}

/** One dot for each price. The jobs are evenly spaced, because a burst would be a single column on an axis of time. */
function pricePlot(recent, prices, colorOf) {
  const ticks = ticksFor(prices[0] ?? 0, prices.at(-1) ?? 0);
  const x = (index) => percent((index + 0.5) / recent.length);
  const y = (value) => percent(1 - (value - ticks[0]) / (ticks.at(-1) - ticks[0]));
  const marks = ({ awards }, index) =>
    awards.length
      ? awards.map(([agent, value]) => h(`circle.${colorOf(agent)}`, { cx: x(index), cy: y(value), r: 3.5 }, h("title", `${agent}: ${price(value)}`)))
      : h("text.failed.bad", { x: x(index), y: "100%", dy: 14, "text-anchor": "middle" }, "×");
  return h(
    "figure.card.prices",
    h("figcaption.muted", "Price of each job, by bidder", h("span.small", h("span.failed.bad", "×"), " failed")),
    h(
      "svg",
      { role: "img", "aria-label": prices.length ? `Prices from ${price(prices[0])} to ${price(prices.at(-1))}` : "No prices" },
      ticks.map((tick) => [
        h("line.grid", { x1: 0, x2: "100%", y1: y(tick), y2: y(tick) }),
        prices.length > 0 && h("text", { x: -8, y: y(tick), dy: 4, "text-anchor": "end" }, price(tick).replace(/\.00$/, "")),
      ]),
      recent.map(marks),
    ),
    h("p.muted.small", time(recent[0].at_s), h("span", "jobs in order"), time(recent.at(-1).at_s)),
  );
}

const bidder = (row, color) => [
  [h(`span.swatch.${color}`), agentLink(row.name), row.copies > 1 && h("span.muted", ` × ${row.copies}`)],
  row.copies ? row.policies.map((policy) => badge(policy)) : badge("no reply", "warn"),
  h(
    `span.share.${color}`,
    h("svg", { "aria-hidden": "true" }, h("rect", { width: percent(row.share), height: "100%" })),
    `${Math.round(100 * row.share)}%`,
  ),
  price(row.mean_price),
  row.backlog == null ? "–" : number(row.backlog),
];

function failedJobs(failures) {
  const entry = (job) => h("li", { "data-key": job.id }, time(job.at_s), h("span", job.reason), h("code.muted", job.id));
  const older = failures.slice(SHOWN_FAILURES);
  return h(
    "div.card.failed-jobs",
    h("p", h("strong", "Latest failed jobs"), h("span.muted.small", "For all decisions about a job, run ", h("code", "agentbus why ID"))),
    h("ul", failures.slice(0, SHOWN_FAILURES).map(entry)),
    older.length > 0 && h("details", h("summary", plural(older.length, "older job")), h("ul", older.map(entry))),
  );
}

function jobType({ name, jobs: recent, bidders, more_bidders, failures, unconfirmed, waited_s }) {
  const prices = recent.flatMap(({ awards }) => awards.map(([, value]) => value)).sort((a, b) => a - b);
  const median = prices.length ? (prices[(prices.length - 1) >> 1] + prices[prices.length >> 1]) / 2 : null;
  const colors = new Map(bidders.map((row, index) => [row.name, `series-${index % COLORS}`]));
  const colorOf = (agent) => colors.get(agent) ?? "plain";
  const columns = ["Bidder", "Policy", "Share", "#Mean price", "#Backlog"];
  return section(
    name,
    h(
      "div.stack",
      recent.length > 0 &&
        figures(
          ["Recent jobs", number(recent.length)],
          ["Failed", number(recent.filter(({ awards }) => !awards.length).length)],
          ["Median price", price(median)],
          ["Median wait", waited_s ? latency(waited_s.median) : "–"],
          ["Longest wait", waited_s ? latency(waited_s.longest) : "–"],
          ["Last job", ago(recent.at(-1).at_s)],
        ),
      h(
        "div.market",
        recent.length ? pricePlot(recent, prices, colorOf) : empty("No job of this type has ended recently."),
        bidders.length ? table(columns, bidders, (row) => bidder(row, colorOf(row.name)), (row) => row.name) : empty("No agent bids for this type."),
      ),
      more_bidders > 0 && h("p.muted.small", `The table leaves out ${plural(more_bidders, "bidder")} with the smallest shares.`),
      unconfirmed > 0 && h("p.muted.small", `The data for ${plural(unconfirmed, "job")} comes from the bidders, because the buyer has stopped or did not reply. Jobs that never started are missing.`),
      failures.length > 0 && failedJobs(failures),
    ),
  );
}

export function jobs({ types, more }, { q = "" }) {
  const none = q ? "No type of job contains this text." : "No agent bids for jobs, and no job was offered recently.";
  return [
    heading("Jobs", "Recent prices, bidders and failures for each type of job", searchForm("jobs", "q", q, "Filter types of job")),
    types.length ? types.map(jobType) : nothing(none),
    more > 0 && h("p.pager.muted", `The page leaves out ${plural(more, "more type")}. Use the filter.`),
  ];
}
