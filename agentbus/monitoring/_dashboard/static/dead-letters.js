// Dead letters in groups of one cause, the letters of one group, and one letter.

import { h } from "./dom.js";
import { block, control, empty, failure, heading, link, number, plural, searchForm, section, table, time } from "./parts.js";

const cause = (letter) => `${letter.error_type} in ${letter.behavior}`;
const place = (letter) => letter.raised_at && h("p.muted", "Raised at ", h("span.tree", letter.raised_at));
const risk = (expired) => `The receipts for the requests of ${plural(expired, "letter")} may have expired, so a retry can make those requests take effect twice.`;

export function deadLetters({ groups, letters, count, through, more }, { failure: text = "", group: opened = "" }, controls) {
  const buttons = (amount, filter, detail, expired = 0) => {
    const counted = plural(amount, "dead letter");
    return controls.includes("retry") && h(
      "div.buttons",
      control(`Retry ${number(amount)}`, "retry", filter, `Deliver ${counted} again?`, { detail, tone: "primary" }),
      expired > 0 && control("Force retry", "retry", { ...filter, force: true }, `Deliver ${counted} again, although receipts may have expired?`, { detail: risk(expired), tone: "danger" }),
      control(`Drop ${number(amount)}`, "drop", filter, `Delete ${counted} permanently?`, { detail, tone: "danger" }),
    );
  };
  const card = (group) =>
    h(
      "li.card",
      { "data-key": group.group },
      h("div.row", h("div.cause", h("h2", cause(group)), place(group)), buttons(group.count, { failure: text, group: group.group, through }, group.group, group.expired)),
      h("p.muted", h("strong", plural(group.count, "letter")), " · first ", time(group.first_s), " · latest ", time(group.last_s), group.durable && ` · durable name ${group.durable}`),
      failure(group.reason),
      group.expired > 0 && h("p", risk(group.expired)),
      !opened && h(
        "p.links",
        link("Payload and traceback of the latest", "dead-letter", { number: group.number }),
        group.count > 1 && link("List the letters", "dead-letters", { failure: text, group: group.group }),
      ),
    );
  const cells = (letter) => [link(`Letter ${letter.number}`, "dead-letter", { number: letter.number }), time(letter.at_s), letter.reason];
  const selection = `${plural(count, "dead letter")}${text && ` with “${text}” in the failure`}`;
  const none = text ? "No dead letter has this failure." : opened ? "This group has no letters any more." : "There are no dead letters.";
  return [
    heading("Dead letters", opened ? link("All groups", "dead-letters") : "Durable events that their handler could not process", searchForm("dead-letters", "failure", text, "Filter by failure")),
    count ? h("div.row.selection", h("strong", selection), groups.length > 1 && buttons(count, { failure: text, through }, selection)) : empty(none),
    h("ul.stack", groups.map(card)),
    more > 0 && empty(`${plural(more, "more group")} are not shown. Use the filter.`),
    letters.length > 0 && section(
      count > letters.length ? `The newest ${letters.length} letters` : "Letters",
      table(["Letter", "Time", "Failure"], letters, cells, (letter) => letter.number),
    ),
  ];
}

export function deadLetter({ letter }) {
  if (!letter) return [heading("Dead letter", link("All groups", "dead-letters")), empty("This letter does not exist. It may have been retried or dropped.")];
  const read = letter.payload !== undefined;
  return [
    heading(`Dead letter ${letter.number}`, link("All letters of this group", "dead-letters", { group: letter.group })),
    h(
      "div.card",
      h("h2", cause(letter)),
      place(letter),
      h("p.muted", time(letter.at_s), letter.durable && ` · durable name ${letter.durable}`, read && ` · ${plural(letter.attempts, "attempt")} · ${letter.subject}`),
      failure(letter.reason),
    ),
    read && [
      section("Payload", h("div.card.text", block(letter.payload)), letter.omitted > 0 && h("p.pager.muted", `For the remaining ${plural(letter.omitted, "character")}, run agentbus dead show ${letter.number}.`)),
      section("Traceback", letter.traceback ? h("div.card.text", block(letter.traceback)) : empty("This letter was stored without a traceback, for example because no handler raised its error.")),
    ],
  ];
}
