// Navigation, keyboard shortcuts and polling.

import { element, patch } from "./dom.js";
import { failed, last } from "./known.js";
import { PAGES } from "./pages.js";
import { badge } from "./widgets.js";

const RETRY_MS = 2000;
/** The server responds within 5 s, also if nothing has changed. */
const STATE_TIMEOUT_MS = 9000;
/** A search of the logs has more time. */
const DETAILS_TIMEOUT_MS = 9000;
const INTERVALS_MS = { log: 2000, releases: 3000, volumes: 5000, audit: 5000 };
const SEARCH_DELAY_MS = 300;
/** @type {Known<never>} */
const LOADING = { state: "unavailable", cause: "it has not been read yet" };
/** @type {Details} */
const NO_DETAILS = { log: LOADING, releases: LOADING, volumes: LOADING, audit: LOADING };
const MENU = PAGES.filter((page) => page.title);
/** @type {View} */
const NO_VIEW = { machines: [], services: [], volumes: [], units: [], locks: [], rollouts: [] };

/** @type {(id: string) => HTMLElement} */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @type {(milliseconds: number) => Promise<void>} */
const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
/** @type {(error: unknown) => string} */
const describe = (error) => {
  if (error instanceof DOMException) return "proactl dashboard does not respond";
  return error instanceof Error && !(error instanceof TypeError)
    ? error.message
    : "proactl dashboard is not running";
};

const filter = /** @type {HTMLInputElement} */ (byId("filter"));
/** @type {Model} */
const model = {
  state: { version: -1, name: "", machines: LOADING, view: LOADING, backups: LOADING, findings: LOADING },
  machines: [],
  view: NO_VIEW,
  names: new Map(),
  subject: "",
  filter: "",
  offsets: new Map(),
  details: { ...NO_DETAILS },
};
let page = PAGES[0];
/** @type {Map<keyof Details, AbortController>} */
const readers = new Map();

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
  const { name, machines, view } = model.state;
  const title = page.title ?? model.subject;
  document.title = `${title} · ${name || "Proa"}`;
  patch(byId("title"), [new Text(title)]);
  const count = [machines, view].filter((it) => it.state === "current").length;
  const state = ["not live", "partly live", "live"][count];
  patch(byId("connection"), [badge(`${name || "Proa"} · ${state}`, count === 2 ? "good" : "warning")]);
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
  });
  restart(["log", "releases", "volumes", "audit"], 0);
  render();
}

/** @type {(kinds: (keyof Details)[], delayMs: number) => void} */
function restart(kinds, delayMs) {
  for (const kind of kinds) {
    readers.get(kind)?.abort();
    const reader = new AbortController();
    readers.set(kind, reader);
    model.details[kind] = LOADING;
    if (page.details?.includes(kind)) void sleep(delayMs).then(() => followDetails(kind, reader.signal));
  }
}

/** @type {() => boolean} */
function isReadingLog() {
  const log = document.querySelector("pre");
  return log !== null && (log.scrollTop < 0 || getSelection()?.containsNode(log, true) === true);
}

/** @type {(kind: keyof Details, signal: AbortSignal) => Promise<void>} */
async function followDetails(kind, signal) {
  const [subject, search] = [model.subject, model.filter].map(encodeURIComponent);
  const path = {
    log: `log/${subject}/${search}`,
    releases: `releases/${subject}`,
    volumes: "volumes",
    audit: "audit",
  }[kind];
  const isSearch = kind === "log" && search !== "";
  while (!signal.aborted) {
    /** @type {Known<never>} */
    let known;
    try {
      const limits = isSearch ? [signal] : [signal, AbortSignal.timeout(DETAILS_TIMEOUT_MS)];
      known = {
        state: "current",
        value: await request(path, AbortSignal.any(limits)),
        time_unix_s: Date.now() / 1000,
      };
    } catch (error) {
      known = /** @type {Known<never>} */ (
        failed(/** @type {Known<unknown>} */ (model.details[kind]), describe(error))
      );
    }
    if (signal.aborted) return;
    // New lines would move the text that somebody reads, and clear the selection.
    if (kind !== "log" || known.state !== "current" || !isReadingLog()) model.details[kind] = known;
    render();
    // A search may read the machines' whole journals.
    if (isSearch && known.state === "current") return;
    await sleep(known.state === "current" ? INTERVALS_MS[kind] : RETRY_MS);
    await new Promise(requestAnimationFrame);
  }
}

/** @type {(cause: string) => void} */
function lose(cause) {
  const { machines, view, backups, findings } = model.state;
  Object.assign(model.state, {
    version: -1,
    machines: failed(machines, cause),
    view: failed(view, cause),
    backups: failed(backups, cause),
    findings: failed(findings, cause),
  });
}

/** @type {() => Promise<never>} */
async function followState() {
  for (;;) {
    try {
      model.state = await request(`state/${model.state.version}`, AbortSignal.timeout(STATE_TIMEOUT_MS));
      model.view = last(model.state.view) ?? NO_VIEW;
      model.machines = last(model.state.machines) ?? [];
      model.names = new Map(model.machines.map(({ id, name }) => [id, name]));
      render();
    } catch (error) {
      lose(describe(error));
      render();
      await sleep(RETRY_MS);
    }
    // A hidden tab gets no frames, so it stops polling.
    const pausedMs = Date.now();
    await new Promise(requestAnimationFrame);
    if (Date.now() - pausedMs > STATE_TIMEOUT_MS) {
      lose("this tab was in the background");
      render();
    }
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
  restart(["log"], SEARCH_DELAY_MS);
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
