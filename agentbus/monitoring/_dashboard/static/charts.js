// Charts over time, with axes and a cursor that follows the mouse, a finger or the arrow keys.
// The page's policy forbids inline styles, so all positions are attributes of SVG elements.

import { h, update } from "./dom.js";
import { address, clock, duration } from "./parts.js";

const RANGES = { 2: "2 min", 15: "15 min", 60: "1 hour" };
const KEYS = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -10, PageUp: 10, Home: -Infinity, End: Infinity };
const shown = new Map(); // The data of each chart and the time of its cursor, by title. The cursor survives an update.

export const percent = (share) => `${(100 * share).toFixed(2)}%`;
const clockTime = (at) => new Date(at * 1000).toLocaleTimeString("en-GB");
const minutesOf = ({ minutes }) => (Object.hasOwn(RANGES, minutes) ? minutes : "60");

/** The smallest of 1, 2, 5, 10, 20 and so on that is at least `value`. */
export function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 5, 10].find((factor) => factor * power >= value);
}

/** Links that choose how far back the charts of a view reach. */
export function rangeLinks(view, parameters) {
  const entry = ([minutes, label]) =>
    h("a.chip", { href: address(view, { ...parameters, minutes }), "aria-current": minutes === minutesOf(parameters) && "true" }, label);
  return h("div.ranges", { role: "group", "aria-label": "Time range of the charts" }, h("span.muted.small", "Show up to"), Object.entries(RANGES).map(entry));
}

/** A chart of means over intervals of time, given as {start, end, value}. A null value leaves a gap. */
export function chart(title, intervals, format, parameters) {
  const oldest = clock.now - 60 * minutesOf(parameters);
  const points = intervals.filter(({ end }) => end > oldest);
  const last = points.at(-1)?.end ?? clock.now;
  const first = Math.min(last - 60, Math.max(oldest, points[0]?.start ?? last));
  shown.set(title, { title, points, format, first, last, cursor: shown.get(title)?.cursor });
  return h("figure.card.chart", { "data-key": title }, content(shown.get(title)));
}

/** The index of the interval at the cursor, or of the newest interval. */
function selected({ points, cursor }) {
  const index = points.findIndex(({ end }) => end >= cursor);
  return index < 0 ? points.length - 1 : index;
}

function content(data) {
  const { title, points, format, first, last, cursor } = data;
  const peak = Math.max(0, ...points.map(({ value }) => value ?? 0));
  const top = peak ? 2 * roundUp(peak / 2) : 1;
  const x = (at) => (Math.max(at, first) - first) / (last - first);
  const y = (value) => 1 - value / top;
  const runs = [];
  points.forEach(({ start, end, value }, index) => {
    if (value == null) return;
    if (points[index - 1]?.value == null || points[index - 1].end < start) runs.push([]);
    runs.at(-1).push(...[start, end].map((at) => [x(at).toFixed(4), y(value).toFixed(4)]));
  });
  const line = (run) => `M${run.join("L")}`;
  const point = points[selected(data)];
  const value = point?.value == null ? "–" : format(point.value);
  const when = point ? `${clockTime(point.end)}, mean of ${duration(Math.round(point.end - point.start))}` : "no measurements yet";
  const middle = point && percent((x(point.start) + x(point.end)) / 2);
  const slider = { role: "slider", tabindex: 0, "aria-label": title, "aria-valuetext": `${value}, ${when}` };
  return [
    h("figcaption", h("span.muted", title), h("strong", value)),
    h("p.muted.small.when", when),
    h(
      "div.plot",
      { ...slider, "aria-valuemin": 0, "aria-valuemax": Math.max(0, points.length - 1), "aria-valuenow": Math.max(0, selected(data)) },
      h(
        "svg",
        { "aria-hidden": "true" },
        [0, 0.5, 1].map((share) => [
          h("line.grid", { x1: 0, x2: "100%", y1: percent(share), y2: percent(share) }),
          (peak > 0 || share === 1) && h("text", { x: -8, y: percent(share), dy: 4, "text-anchor": "end" }, format(top * (1 - share))),
          h("text", { x: percent(share), y: "100%", dy: 18, "text-anchor": ["start", "middle", "end"][2 * share] }, clockTime(first + share * (last - first))),
        ]),
        h(
          "svg",
          { viewBox: "0 0 1 1", preserveAspectRatio: "none" },
          h("path.area", { d: runs.map((run) => `${line(run)}V1H${run[0][0]}Z`).join("") }),
          h("path.line", { d: runs.map(line).join("") }),
        ),
        point && cursor !== undefined && [
          h("line.cursor", { x1: middle, x2: middle, y1: 0, y2: "100%" }),
          point.value != null && h("circle", { cx: middle, cy: percent(y(point.value)), r: 4 }),
        ],
      ),
    ),
  ];
}

/** On events of this type in a chart, move its cursor to the time that `find` returns. */
function moveCursorOn(type, find) {
  document.addEventListener(type, (event) => {
    if (!event.target.matches?.(".plot")) return;
    const figure = event.target.closest(".chart");
    const data = shown.get(figure.dataset.key);
    data.cursor = find(event, data);
    update(figure, content(data));
  });
}

function pointedTime(event, { first, last }) {
  const { left, width } = event.target.querySelector("svg").getBoundingClientRect();
  return first + ((event.clientX - left) / width) * (last - first);
}

moveCursorOn("pointerdown", pointedTime);
moveCursorOn("pointermove", pointedTime);
moveCursorOn("pointerout", (event, { cursor }) => (event.pointerType === "touch" ? cursor : undefined));
moveCursorOn("focusout", () => undefined);
moveCursorOn("keydown", (event, data) => {
  if (!Object.hasOwn(KEYS, event.key) || event.altKey || event.metaKey) return data.cursor;
  event.preventDefault();
  return data.points[Math.max(0, Math.min(data.points.length - 1, selected(data) + KEYS[event.key]))]?.end;
});
