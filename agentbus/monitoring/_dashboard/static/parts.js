// Formats and small components that several views use.

import { h } from "./dom.js";

/** The server's time at the last update. Ages are computed from it, because the browser's clock may differ. */
export const clock = { now: 0 };

export const number = (value) =>
  Number(value ?? 0).toLocaleString("en", Math.abs(value) < 100 ? { maximumSignificantDigits: 3 } : { maximumFractionDigits: 0 });

export const plural = (count, noun) => `${number(count)} ${noun}${number(count) === "1" ? "" : "s"}`;

export function duration(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  if (whole < 60) return `${whole} s`;
  if (whole < 3600) return `${Math.floor(whole / 60)} min`;
  if (whole < 172800) return `${Math.floor(whole / 3600)} h ${Math.floor(whole / 60) % 60} min`;
  return `${Math.floor(whole / 86400)} days`;
}

export function latency(seconds) {
  if (seconds == null) return "–";
  return seconds < 1 ? `${number(seconds * 1000)} ms` : `${number(seconds)} s`;
}

export const ago = (at) => `${duration(clock.now - at)} ago`;

export function time(at) {
  const date = new Date(at * 1000);
  const day = clock.now - at > 12 * 3600 ? `${date.toLocaleDateString("en", { month: "short", day: "numeric" })}, ` : "";
  return h("span.time", { title: date.toLocaleString() }, day + date.toLocaleTimeString("en-GB"));
}

export function address(view, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return `./${view}${query && "?"}${query}`;
}

export const link = (text, view, parameters) => h("a", { href: address(view, parameters) }, text);

export const agentLink = (name) => name && link(name, "agent", { name });

export const badge = (text, tone = "plain") => h(`span.badge.${tone}`, text);

export const heading = (title, summary, ...more) =>
  h("div.heading", h("div", h("h1", title), summary && h("p.muted", summary)), more);

export const empty = (text) => h("p.empty", text);

/** Why the sources of the current view could not be read. */
export const sources = { unseen: [] };

/** The statement that something does not exist. The page makes it only if it could read the view's sources. */
export const nothing = (text) => !sources.unseen.length && empty(text);

export const section = (title, ...content) => h("section", { "data-key": title }, h("h2", title), content);

/** A button that first asks `question`, and then posts `body` to the action `name`. `reason` and `force` add those fields to the dialog. */
export function control(label, name, body, question, { tone = "plain", detail = "", reason = false, force = false } = {}) {
  const request = JSON.stringify({ label, name, body, question, tone, detail, reason, force });
  return h(`button.${tone}`, { "data-action": "ask", "data-request": request }, label);
}

export const figures = (...pairs) =>
  h("dl.figures", pairs.map(([name, value]) => h("div", h("dt", name), h("dd", value))));

/** A table. A column whose name starts with "#" holds numbers. On a phone, each row becomes a list. */
export function table(columns, rows, cells, key = () => null) {
  const names = columns.map((column) => column.replace("#", ""));
  const kind = (index) => (columns[index].startsWith("#") ? ".number" : "");
  return h(
    "div.card.flush",
    h(
      "table",
      h("thead", h("tr", names.map((name, index) => h(`th${kind(index)}`, { scope: "col" }, name)))),
      h(
        "tbody",
        rows.map((row) =>
          h(
            "tr",
            { "data-key": key(row) },
            cells(row).map((cell, index) => h(`td${kind(index)}`, { "data-label": names[index] }, h("div", cell))),
          ),
        ),
      ),
    ),
  );
}

/** A search field. `kept` has the other parameters of the view. */
export function searchForm(view, name, value, label, kept = {}) {
  return h(
    "form.search",
    { role: "search", "data-view": view, "data-key": `search ${value}` },
    h("input", { type: "search", name, value, placeholder: label, "aria-label": label, maxlength: 400 }),
    Object.entries(kept).map(([name, value]) => h("input", { type: "hidden", name, value })),
    h("button", "Search"),
  );
}

/** Links to the neighboring pages of a list. */
export function pager(view, parameters, { page, pages }) {
  const step = (text, target) => target >= 1 && target <= pages && link(text, view, { ...parameters, page: target });
  return pages > 1 && h("p.pager.links", step("Newer", page - 1), h("span.muted", `Page ${number(page)} of ${number(pages)}`), step("Older", page + 1));
}

export const block = (text) => h("pre", { tabindex: 0 }, text);

export function failure(error, stack) {
  return [error && h("p.error", error), stack && h("details", h("summary", "Traceback"), block(stack))];
}
