// The first view: one card for each cause, with its effects and its remedy.

import { h } from "./dom.js";
import { ago, badge, control, empty, failure, heading, link, plural, time } from "./parts.js";

const tone = (problem) => (problem.recovered ? "good" : problem.severe ? "bad" : "warn");

function dates({ since_s, after_s, latest_s }) {
  if (after_s) return ["Between ", time(after_s), " and ", time(since_s), ", while the dashboard was not polling"];
  return ["Since ", time(since_s), ` (${ago(since_s)})`, latest_s > 0 && [" · last at ", time(latest_s), ` (${ago(latest_s)})`]];
}

export function problems({ problems, wanted, total, nodes, agents, rate, complete, unread }, parameters, controls) {
  const summary = `${plural(agents, "agent")} on ${plural(nodes, "node")}${rate == null ? "" : `, ${plural(rate, "message")} a second`}`;
  const dismiss = (problem) =>
    problem.dismissible &&
    controls.includes("dismiss") &&
    control("Dismiss", "dismiss", { key: problem.key }, "Remove this problem from the list?", { detail: problem.title });
  const effect = (problem) =>
    h(
      "li",
      { "data-key": problem.key },
      badge(problem.kind, tone(problem)), link(problem.title, ...problem.view), h("span.muted", problem.amount), dismiss(problem),
    );
  const card = (problem) =>
    h(
      `li.card.problem.${tone(problem)}${problem.key === wanted ? ".wanted" : ""}${problem.key === "broker/" ? ".current" : ""}`,
      { "data-key": problem.key },
      h("div.row", badge(problem.recovered ? "Works again" : problem.kind, tone(problem)), h("h2", link(problem.title, ...problem.view)), dismiss(problem)),
      h("p.muted", dates(problem), problem.amount && [" · ", h("strong", problem.amount)]),
      failure(problem.error, problem.stack),
      h("p.advice", !problem.recovered && `${problem.explanation} `, h("strong", problem.remedy)),
      problem.effects.length > 0 &&
        h("ul.effects", { "aria-label": "Effects" }, problem.effects.map(effect), problem.more > 0 && h("li.muted", plural(problem.more, "more effect"))),
    );
  const missing = unread.length ? `the dashboard cannot see: ${unread.join(", ")}` : "some facts are missing";
  const calm = complete ? "All is well." : `No problem is known, but ${missing}.`;
  return [
    heading("Problems", summary),
    wanted && !problems.some(({ key }) => key === wanted) && h("p.card", "The problem that this link names is over."),
    problems.length ? h("ul.stack", problems.map(card)) : h(`p.card.calm.${complete ? "good" : "warn"}`, calm),
    total > problems.length && empty(`${plural(total - problems.length, "more problem")} are not shown.`),
  ];
}
