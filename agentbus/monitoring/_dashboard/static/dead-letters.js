// Dead letters and failed turns in groups of one cause, the members of a group, and one letter.

import { h } from "./dom.js";
import { badge, block, control, empty, failure, heading, link, nothing, number, pager, plural, searchForm, section, table, time } from "./parts.js";
import { otherRetries } from "./timeline.js";
import { stillReading } from "./turns.js";

const cause = (letter) => `${letter.error_type} in ${letter.behavior}`;
const place = (letter) => letter.raised_at && h("p.muted", "Raised at ", h("span.tree", letter.raised_at));
const risk = (expired) => `The receipts for the requests of ${plural(expired, "letter")} may have expired, so a retry can make those requests take effect twice.`;

function letterButtons(amount, filter, detail, expired = 0) {
  const counted = plural(amount, "dead letter");
  return h(
    "div.buttons",
    control(`Retry ${number(amount)}`, "retry", filter, `Deliver ${counted} again?`, { detail, tone: "primary" }),
    expired > 0 && control("Force retry", "retry", { ...filter, force: true }, `Deliver ${counted} again, although receipts may have expired?`, { detail: risk(expired), tone: "danger" }),
    control(`Drop ${number(amount)}`, "drop", filter, `Delete ${counted} permanently?`, { detail, tone: "danger" }),
  );
}

function turnButtons(amount, filter, detail) {
  const counted = plural(amount, "failed turn");
  return h(
    "div.buttons",
    control(`Retry ${number(amount)}`, "retry-turns", filter, `Run ${counted} again?`, { detail, tone: "primary" }),
    control(`Dismiss ${number(amount)}`, "dismiss-turns", filter, `Remove ${counted} from the list permanently?`, { detail, tone: "danger" }),
  );
}

export function deadLetters(facts, { q = "", group: opened = "" }, controls) {
  const { groups, rows, count, turn_count, through, more } = facts;
  const mayAct = controls.includes("retry");
  const card = (group) => {
    const isTurns = group.kind === "turns";
    const filter = { q, group: group.group, through: group.through ?? through };
    const buttons = mayAct && (isTurns ? turnButtons : letterButtons)(group.count, filter, group.group, group.expired);
    return h(
      "li.card",
      { "data-key": group.group },
      h("div.row", h("div.cause", h("h2", cause(group)), place(group)), buttons),
      h("p.muted", h("strong", plural(group.count, isTurns ? "failed turn" : "dead letter")), " · first ", time(group.first_s), " · latest ", time(group.last_s), group.durable && ` · durable name ${group.durable}`),
      failure(group.reason),
      group.expired > 0 && h("p", risk(group.expired)),
      !opened && h(
        "p.links",
        isTurns ? link("Request and steps of the latest turn", "turn", group.place) : link("Payload and traceback of the latest letter", "dead-letter", { number: group.number }),
        group.count > 1 && link(isTurns ? "List the turns" : "List the letters", "dead-letters", { q, group: group.group }),
      ),
    );
  };
  const cells = (row) => [link(row.name, ...row.view), badge(row.kind), time(row.at_s), row.handler, row.values, row.error];
  const matching = q && ` with “${q}”`;
  const amounts = [count && plural(count, "dead letter"), turn_count && plural(turn_count, "failed turn")].filter(Boolean);
  const none = q ? "No dead letter or failed turn contains this text." : opened ? "This group is now empty." : "There are no dead letters and no failed turns.";
  const all = mayAct && !turn_count && groups.length > 1 && letterButtons(count, { q, through }, `All dead letters${matching}`);
  return [
    heading(
      "Failed work",
      opened ? link("All groups", "dead-letters") : "Dead letters and failed turns, grouped by their cause",
      searchForm("dead-letters", "q", q, "Handler, error or id", { group: opened }),
    ),
    stillReading(facts),
    amounts.length ? h("div.row.selection", h("strong", amounts.join(" and "), matching), all) : facts.complete && nothing(none),
    h("ul.stack", groups.map(card)),
    more > 0 && empty(`${plural(more, "more group")} not shown. Search to narrow the list.`),
    rows.length > 0 && section(
      "Newest first",
      table(["Work", "Kind", "Time", "Handler", "Values", "Failure"], rows, cells, (row) => JSON.stringify(row.view)),
      pager("dead-letters", { q, group: opened }, facts),
    ),
  ];
}

export function deadLetter({ letter }, parameters, controls) {
  if (!letter) return [heading("Dead letter", link("All groups", "dead-letters")), nothing("This letter does not exist. It may have been retried or dropped.")];
  const mayAct = controls.includes("retry");
  const selected = { number: letter.number };
  const buttons = h(
    "div.buttons",
    control("Retry", "retry", selected, `Deliver dead letter ${letter.number} again?`, { detail: letter.group, tone: "primary" }),
    control("Drop", "drop", selected, `Delete dead letter ${letter.number} permanently?`, { detail: letter.group, tone: "danger" }),
  );
  const read = letter.payload !== undefined;
  return [
    heading(`Dead letter ${letter.number}`, link("All letters in this group", "dead-letters", { group: letter.group }), mayAct && buttons),
    h(
      "div.card",
      h("h2", cause(letter)),
      place(letter),
      h("p.muted", time(letter.at_s), letter.durable && ` · durable name ${letter.durable}`, read && ` · ${plural(letter.attempts, "attempt")} · ${letter.subject}`),
      letter.key && h("p", "Key ", link(letter.key, "key", { agent: letter.behavior.split(".")[0], key: letter.key })),
      failure(letter.reason),
      letter.expired && h("p", risk(1)),
      mayAct && otherRetries("retry", selected, `dead letter ${letter.number}`),
    ),
    read && [
      section("Payload", h("div.card.text", block(letter.payload)), letter.omitted > 0 && h("p.pager.muted", `For the remaining ${plural(letter.omitted, "character")}, run agentbus dead show ${letter.number}.`)),
      section("Traceback", letter.traceback ? h("div.card.text", block(letter.traceback)) : empty("This letter was stored without a traceback, for example because no handler raised its error.")),
    ],
  ];
}
