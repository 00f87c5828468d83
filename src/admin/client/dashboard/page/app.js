// Navigation, keyboard shortcuts and polling.

import { element, patch } from "./dom.js";
import { PAGES } from "./pages.js";
import { badge } from "./widgets.js";

const RETRY_MS = 2000;
const AUDIT_INTERVAL_MS = 10000;
const MENU = PAGES.filter((page) => page.title);
/** @type {View} */
const NO_VIEW = { machines: [], services: [], volumes: [], units: [], locks: [], rollouts: [] };

/** @type {(id: string) => HTMLElement} */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @type {(milliseconds: number) => Promise<void>} */
const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
/** @type {(error: unknown) => string} */
const describe = (error) =>
  error instanceof Error && !(error instanceof TypeError)
    ? error.message
    : "proactl dashboard is not running";

const filter = /** @type {HTMLInputElement} */ (byId("filter"));
/** @type {Model} */
const model = {
  state: { version: 0, name: "", error: "Connecting…", machines: [], view: null, findings: [] },
  view: NO_VIEW,
  names: new Map(),
  subject: "",
  filter: "",
  offsets: new Map(),
  logs: null,
  audit: null,
};
let page = PAGES[0];
let visit = new AbortController();

/** @type {<T>(path: string, signal?: AbortSignal) => Promise<T>} */
async function request(path, signal) {
  const response = await fetch(`/api/${path}`, {
    signal,
    headers: { Authorization: `Bearer ${sessionStorage.getItem("token")}` },
  });
  const body = await response.json();
  if (!response.ok) throw new Error(body.error.message);
  return body;
}

/** @type {() => void} */
function render() {
  const { name, error } = model.state;
  const title = page.title ?? model.subject;
  document.title = `${title} · ${name || "Proa"}`;
  patch(byId("title"), [new Text(title)]);
  patch(byId("connection"), [error ? badge(error, "warning") : badge(`${name} · live`, "good")]);
  const links = MENU.map((it, index) =>
    element(
      "a",
      { href: `#${it.id}`, "aria-current": it === page ? "page" : "false", "aria-keyshortcuts": index + 1 },
      it.title ?? "",
      element("kbd", { "aria-hidden": "true" }, String(index + 1)),
    ),
  );
  patch(byId("navigation"), links);
  patch(byId("content"), page.render(model));
}

/** @type {() => void} */
function navigate() {
  if (location.hash.startsWith("#token=")) {
    sessionStorage.setItem("token", location.hash.slice("#token=".length));
    history.replaceState(null, "", "#overview");
  }
  const [id, subject = ""] = location.hash.slice(1).split("/");
  page = PAGES.find((it) => it.id === id) ?? PAGES[0];
  filter.value = "";
  Object.assign(model, {
    subject: new URLSearchParams(`s=${subject}`).get("s"),
    filter: "",
    offsets: new Map(),
    logs: null,
    audit: null,
  });
  visit.abort();
  visit = new AbortController();
  render();
  if (page.id === "unit" || page.id === "audit") void followDetails(visit.signal);
}

/** @type {(signal: AbortSignal) => Promise<void>} */
async function followDetails(signal) {
  while (!signal.aborted) {
    try {
      if (page.id === "unit") model.logs = await request(`logs/${encodeURIComponent(model.subject)}`, signal);
      else if (model.state.machines.length) model.audit = await request("audit", signal);
    } catch (error) {
      if (!signal.aborted) model.logs = describe(error);
    }
    render();
    await sleep(model.audit ? AUDIT_INTERVAL_MS : RETRY_MS);
    await new Promise(requestAnimationFrame);
  }
}

/** @type {() => Promise<never>} */
async function followState() {
  for (;;) {
    try {
      model.state = await request(`state/${model.state.version}`);
      // Without a quorum, the last known services stay visible next to the error.
      model.view = model.state.view ?? model.view;
      model.names = new Map(model.state.machines.map(({ id, name }) => [id, name]));
      render();
    } catch (error) {
      model.state.error = describe(error);
      render();
      await sleep(RETRY_MS);
    }
    // A hidden tab gets no frames, so it stops polling.
    await new Promise(requestAnimationFrame);
  }
}

addEventListener("hashchange", () => {
  navigate();
  byId("title").focus();
});
addEventListener("keydown", (event) => {
  if (event.key === "Escape") byId("title").focus();
  if (event.target === filter || event.ctrlKey || event.altKey || event.metaKey) return;
  const target = MENU[Number(event.key) - 1];
  if (target) location.hash = target.id;
  if (event.key === "/") {
    event.preventDefault();
    filter.focus();
  }
});
filter.addEventListener("input", () => {
  model.filter = filter.value.trim().toLowerCase();
  model.offsets.clear();
  render();
});
byId("content").addEventListener("click", ({ target }) => {
  if (!(target instanceof HTMLElement && target.dataset.table)) return;
  model.offsets.set(target.dataset.table, Number(target.dataset.offset));
  render();
});
byId("theme").addEventListener("click", () => {
  const { style } = document.documentElement;
  const isDark = style.colorScheme
    ? style.colorScheme === "dark"
    : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = isDark ? "light" : "dark";
  sessionStorage.setItem("theme", style.colorScheme);
});

document.documentElement.style.colorScheme = sessionStorage.getItem("theme") ?? "";
navigate();
void followState();
