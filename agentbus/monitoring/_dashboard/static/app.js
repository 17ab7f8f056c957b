// Routing, refreshing and the confirmation dialog. The page asks for its view once a second while it is visible.
// These requests are also what keeps the server polling the network.

import { h, update, visible } from "./dom.js";
import { address, block, clock, duration, heading, sources } from "./parts.js";
import { forgetScroll, restoreScroll } from "./scroll.js";
import { VIEWS } from "./views.js";

const REFRESH_MS = 1000;
const TIMEOUT_MS = 30000;
const FRESH_S = 10;
const NAVIGATION = {
  problems: "Problems", broker: "Broker", nodes: "Nodes", jobs: "Jobs", turns: "Turns", conversations: "Conversations",
  approvals: "Approvals", "dead-letters": "Failed work", history: "History",
};
const element = (id) => document.getElementById(id);
const basePath = new URL(document.baseURI).pathname;

let timer;
let toastTimer;
let latestRequest = 0;
let shownAddress;
let status = null; // the last response, and when it arrived
let trouble = ""; // why the last request failed

async function call(path, options = {}) {
  const response = await fetch(`api/${path}`, options).catch(() => {
    throw new Error("The dashboard's server does not answer");
  });
  const body = await response.json().catch(() => ({}));
  if (!response.ok) throw new Error(body.error?.message ?? `The dashboard's server returned status ${response.status}`);
  return body;
}

async function refresh() {
  clearTimeout(timer);
  if (document.hidden) return;
  const request = ++latestRequest;
  const name = location.pathname.split("/").pop();
  const view = Object.hasOwn(VIEWS, name) && location.pathname !== basePath.slice(0, -1) ? name : "problems";
  const moved = shownAddress !== location.href;
  let content;
  try {
    const answer = await call(view + location.search, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (request !== latestRequest) return;
    [status, trouble, clock.now] = [{ ...answer, received: Date.now() }, "", answer.now_s];
    if (answer.view.open && moved) { // A search with one match. Back must not return to it.
      const target = address(...answer.view.open);
      forgetScroll(target);
      history.replaceState(null, "", target);
      return refresh();
    }
    sources.unseen = answer.unseen;
    const [title, ...rest] = VIEWS[view][0](answer.view, Object.fromEntries(new URLSearchParams(location.search)), answer.controls).flat();
    content = [title, answer.unseen.map((reason) => h("p.card.problem.warn.current", { "data-key": reason }, reason)), rest];
  } catch (error) {
    if (request !== latestRequest) return;
    trouble = error.message;
    if (moved) content = heading("This view is not available");
  }
  if (content) show(content, moved);
  showFrame(VIEWS[view][1]);
  timer = setTimeout(refresh, REFRESH_MS);
}

function show(content, moved) {
  const main = element("main");
  if (moved) main.replaceChildren();
  update(main, content);
  const count = status?.counts.problems;
  document.title = `${count ? `(${count}) ` : ""}${main.querySelector("h1").textContent.slice(0, 80)} · agentbus`;
  if (moved && shownAddress) main.focus({ preventScroll: true });
  if (moved) restoreScroll();
  if (moved) main.querySelector(".wanted")?.scrollIntoView({ block: "center" });
  shownAddress = location.href;
}

function showFrame(current) {
  const entry = ([view, label]) => {
    const count = status?.counts[view];
    const attributes = { href: address(view === "problems" ? "" : view), "aria-current": view === current && "page" };
    return h("a", attributes, label, count > 0 && h("span.count", count.toLocaleString("en")));
  };
  update(element("nav"), Object.entries(NAVIGATION).map(entry));
  update(element("realm"), status && `realm ${status.realm}${status.controls.length ? "" : " · read-only"}`);
  update(element("notices"), status?.notices.map((notice) => h("p", notice)));
  showAge();
}

function showAge() {
  const age = status?.age_s == null ? null : status.age_s + (Date.now() - status.received) / 1000;
  const reason = trouble || (status?.connected === false ? "The broker is not reachable" : "");
  const live = !reason && age !== null && age < FRESH_S;
  element("main").classList.toggle("stale", !live && age !== null);
  element("age").className = live ? "good" : "warn";
  update(element("age"), live ? "Live" : age === null ? "No facts yet" : `Facts are ${duration(age)} old`);
  const since = age === null ? "" : ` The page shows the facts of ${new Date(Date.now() - age * 1000).toTimeString().slice(0, 5)}.`;
  update(element("banner"), reason && h("p", `${reason}.${since}`));
}

function go(target) {
  forgetScroll(target);
  history.pushState(null, "", target);
  refresh();
}

function toast(text, tone) {
  clearTimeout(toastTimer);
  element("toast").replaceChildren(h(`p.${tone}`, text));
  toastTimer = setTimeout(() => element("toast").replaceChildren(), tone === "bad" ? 20000 : 6000);
}

/** Ask for confirmation. The request is fixed now, so later updates of the page cannot change what is confirmed. */
function ask({ label, name, body, question, tone, detail, reason, force }) {
  const dialog = element("dialog");
  const input = reason && h("input", { maxlength: 200 });
  const forced = force && h("input", { type: "checkbox" });
  const back = h("button", { type: "button", autofocus: true }, "Back");
  const confirm = h(`button.${tone}`, label);
  const form = h(
    "form",
    { method: "dialog" },
    h("h2", { id: "question" }, question),
    detail && block(detail),
    input && h("label", "Reason (optional)", input),
    forced && h("label.option", forced, "Also force the retry, even if that can repeat an effect"),
    h("div.buttons", back, confirm),
  );
  back.onclick = () => dialog.close();
  form.onsubmit = async () => {
    toast("Working…", "info");
    try {
      const sent = JSON.stringify({ ...body, ...(input && { reason: input.value }), ...(forced && { force: forced.checked }) });
      const answer = await call(`actions/${name}`, { method: "POST", headers: { "Content-Type": "application/json" }, body: sent });
      toast(`${answer.text}.`, "good");
    } catch (error) {
      toast(visible(error.message), "bad");
    }
    refresh();
  };
  dialog.replaceChildren(form);
  dialog.showModal();
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  element("theme").textContent = theme === "dark" ? "Light theme" : "Dark theme";
}

const ACTIONS = {
  ask: (button) => ask(JSON.parse(button.dataset.request)),
  skip: () => element("main").focus(),
  theme: () => {
    localStorage.theme = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
    setTheme(localStorage.theme);
  },
};

document.addEventListener("click", (event) => {
  const target = event.target.closest("a, [data-action]");
  if (target?.dataset.action) ACTIONS[target.dataset.action](target);
  else if (target && !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey)) {
    event.preventDefault();
    go(target.href);
  }
});
document.addEventListener("submit", (event) => {
  if (!event.target.dataset.view) return;
  event.preventDefault();
  const { view } = event.target.dataset;
  // An id can start or end with a space, so the server decides whether to trim it.
  const fields = [...new FormData(event.target)].map(([name, value]) => [name, view === "search" ? value : value.trim()]);
  go(address(view, Object.fromEntries(fields)));
});
document.addEventListener("visibilitychange", refresh);
addEventListener("popstate", () => {
  element("dialog").close(); // Its question belongs to the view that was left.
  refresh();
});

const start = new URL(location);
start.searchParams.delete("again"); // see locked.html
history.replaceState(null, "", start);
setTheme(localStorage.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light"));
showFrame();
setInterval(showAge, REFRESH_MS);
refresh();
