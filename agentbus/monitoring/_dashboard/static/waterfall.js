// The steps of a turn as bars on one time axis.

import { percent, roundUp } from "./charts.js";
import { h } from "./dom.js";
import { badge, empty, latency, plural } from "./parts.js";

const TONES = { model: "info", tool: "good", approval: "warn" };

export function waterfall({ steps, omitted, duration_s }) {
  if (!steps) return empty("No steps are known. The history has no entry with the steps of this turn.");
  if (!steps.length) return empty("No model or tool was called, and no approval was requested.");
  const total = Math.max(1e-6, duration_s, ...steps.map((step) => step.end_s ?? step.start_s));
  const tick = roundUp(total / 4);
  const ticks = Array.from({ length: Math.floor(total / tick) + 1 }, (_, index) => index * tick);
  const label = (at) => h("text", { x: percent(at / total), y: 14, "text-anchor": !at ? "start" : at > 0.9 * total ? "end" : "middle" }, at ? latency(at) : "0");
  const row = ({ kind, name, start_s, end_s, error, tokens }) => {
    const took = (end_s ?? total) - start_s;
    const width = Math.max(took / total, 0.005);
    return h(
      "li",
      h("div.row", badge(kind, TONES[kind]), h("span", name), error && badge(error, "bad"), tokens > 0 && h("span.muted.small", plural(tokens, "token"))),
      h("span.number", latency(took), end_s == null && " so far"),
      h(
        `svg.${error ? "bad" : TONES[kind]}`,
        { role: "img", "aria-label": `starts after ${latency(start_s)}` },
        h("title", `starts after ${latency(start_s)}`),
        ticks.map((at) => h("line.grid", { x1: percent(at / total), x2: percent(at / total), y1: 0, y2: "100%" })),
        h("rect", { x: percent(Math.min(start_s / total, 1 - width)), width: percent(width), y: "20%", height: "60%", rx: 2 }),
      ),
    );
  };
  return [
    h("ol.card.flush.waterfall", h("li", { "aria-hidden": "true" }, h("svg", ticks.map(label))), steps.map(row)),
    omitted > 0 && h("p.pager.muted", `The turn has ${plural(omitted, "earlier step")}.`),
  ];
}
