// Tables, charts and badges.

import { element } from "./dom.js";

/** Only one page of a table is in the DOM, so rendering does not depend on the size of the cluster. */
const PAGE_ROWS = 50;
export const RESOURCES = ["CPU", "Memory", "Disk"];
const GOOD = new Set([
  "healthy",
  "running",
  "active",
  "completed",
  "leader",
  "follower",
  "current",
  "deployed",
  "available",
]);
const BAD = new Set([
  "error",
  "failed",
  "locked",
  "unreachable",
  "unhealthy",
  "halted",
  "down",
  "rolled-back",
  "missing",
  "machine down",
]);
const NEUTRAL = new Set(["idle", "inactive", "stopped", "earlier", "scheduled", "superseded", "unused"]);

/** @type {(text: string, tone?: string) => Element} */
export function badge(text, tone) {
  const inferred = GOOD.has(text)
    ? "good"
    : BAD.has(text)
      ? "error"
      : NEUTRAL.has(text)
        ? "muted"
        : "warning";
  return element("span", { class: `badge ${tone ?? inferred}` }, text);
}

/** @type {(main: Content, detail: string) => Element} */
export function detailed(main, detail) {
  return element(
    "div",
    {},
    typeof main === "string" ? element("b", {}, main) : main,
    element("small", {}, detail),
  );
}

/** @type {(page: string, name: string, label?: string) => Element} */
export function link(page, name, label = name) {
  return element("a", { href: `#${page}/${encodeURIComponent(name)}` }, label);
}

/** @type {(label: string, value: string, detail: Content) => Element} */
export function tile(label, value, detail) {
  return element(
    "section",
    { class: "tile" },
    element("span", { class: "muted" }, label),
    element("strong", {}, value),
    detail,
  );
}

/** @type {(done: number, total: number) => Element} */
export function progress(done, total) {
  return element(
    "span",
    { class: "usage" },
    element("progress", { value: done, max: total || 1, "aria-hidden": "true" }),
    `${done}/${total}`,
  );
}

/**
 * An area chart from 0 to 100%, of samples that are ten seconds apart.
 * @type {(resource: string, samples: number[]) => Element}
 */
export function chart(resource, samples) {
  const values = samples.length === 1 ? [...samples, ...samples] : samples;
  const points = values
    .map((value, index) => `${((100 * index) / (values.length - 1)).toFixed(1)},${100 - value}`)
    .join(" ");
  const label = `${resource} in the last ${duration(10 * samples.length)}: peak ${Math.round(Math.max(0, ...samples))}%`;
  return element(
    "svg",
    {
      class: resource.toLowerCase(),
      viewBox: "0 -4 100 108",
      preserveAspectRatio: "none",
      role: "img",
      "aria-label": label,
    },
    element("polygon", { points: `0,104 ${points} 100,104` }),
    element("polyline", { points }),
  );
}

/** @type {(seconds: number) => string} */
export function duration(seconds) {
  if (seconds < 120) return `${Math.max(0, Math.floor(seconds))} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

/** @type {(bytes: number) => string} */
export function size(bytes) {
  if (bytes < 2 ** 20) return `${Math.ceil(bytes / 1024)} KiB`;
  const [unit, name] =
    bytes < 2 ** 30 ? [2 ** 20, "MiB"] : bytes < 2 ** 40 ? [2 ** 30, "GiB"] : [2 ** 40, "TiB"];
  return `${(bytes / unit).toFixed(1)} ${name}`;
}

/** @type {(unixSeconds: number) => string} */
export const ago = (unixSeconds) => `${duration(Date.now() / 1000 - unixSeconds)} ago`;

/**
 * A paginated table of the rows that show the filter's text.
 * @template T
 * @param {Model} model
 * @param {T[]} items
 * @param {{title: string, empty: string, columns: string[], cells: (item: T) => Content[], rows?: number}} options
 * @returns {Element}
 */
export function table(model, items, { title, empty, columns, cells, rows = PAGE_ROWS }) {
  /** @type {(item: T) => string} */
  const shown = (item) =>
    cells(item)
      .map((cell) => (typeof cell === "string" ? cell : cell.textContent))
      .join(" ");
  const matches = model.filter
    ? items.filter((item) => shown(item).toLowerCase().includes(model.filter))
    : items;
  const section = element("section", { "aria-label": title }, element("h2", {}, title));
  if (matches.length === 0) {
    section.append(
      element("p", { class: "note empty" }, items.length ? "Nothing matches the filter." : empty),
    );
    return section;
  }
  const first = Math.max(
    0,
    Math.min(model.offsets.get(title) ?? 0, Math.floor((matches.length - 1) / rows) * rows),
  );
  const body = matches
    .slice(first, first + rows)
    .map((item) => element("tr", {}, ...cells(item).map((cell) => element("td", {}, cell))));
  const head = element("tr", {}, ...columns.map((name) => element("th", { scope: "col" }, name)));
  section.append(element("table", {}, element("thead", {}, head), element("tbody", {}, ...body)));
  if (matches.length > rows) {
    /** @type {(label: string, offset: number) => Element} */
    const button = (label, offset) =>
      element("button", { type: "button", "data-table": title, "data-offset": offset }, label);
    const range = `${first + 1}–${first + body.length} of ${matches.length}`;
    section.append(
      element("p", { class: "note" }, button("Previous", first - rows), button("Next", first + rows), range),
    );
  }
  return section;
}
