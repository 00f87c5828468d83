// The rules for values that are stale, unavailable or incomplete. Every page shows its data through `when`.

import { element } from "./dom.js";
import { ago } from "./widgets.js";

/** @type {<T>(known: Known<T>) => T | undefined} */
export const last = (known) => (known.state === "unavailable" ? undefined : known.value);

/** @type {<T>(known: Known<T>) => T | undefined} */
export const current = (known) => (known.state === "current" ? known.value : undefined);

/**
 * The same value after a read has failed.
 * @type {<T>(known: Known<T>, cause: string) => Known<T>}
 */
export const failed = (known, cause) =>
  known.state === "unavailable" ? { state: "unavailable", cause } : { ...known, state: "stale", cause };

/** @type {(text: string) => Element} */
const notice = (text) => element("p", { class: "notice" }, text);

/**
 * Renders a value. A stale one loses its verdicts, and an unavailable one is replaced by its cause.
 * @type {<T>(what: string, known: Known<T>, render: (value: T) => Element[]) => Element[]}
 */
export function when(what, known, render) {
  if (known.state === "unavailable") return [notice(`${what}: unknown, because ${known.cause}`)];
  const parts = render(known.value);
  if (known.state === "current") return parts;
  for (const part of parts) {
    part.classList.add("stale");
    for (const badge of part.querySelectorAll(".badge:not(.past)")) {
      badge.className = "badge muted past";
      badge.textContent = `was: ${badge.textContent}`;
    }
    for (const note of part.querySelectorAll(".empty")) note.textContent = "Unknown.";
  }
  return [notice(`${what}: as of ${ago(known.time_unix_s)}, because ${known.cause}`), ...parts];
}

/**
 * Like `when`, for a result that names what it lacks. With gaps, it does not claim to be empty.
 * @type {<T>(what: string, known: Known<Gapped<T>>, render: (value: T) => Element[]) => Element[]}
 */
export function whenPartial(what, known, render) {
  return when(what, known, ({ value, gaps }) => {
    const parts = render(value);
    if (gaps.length === 0) return parts;
    for (const note of parts.flatMap((part) => [...part.querySelectorAll(".empty")]))
      note.textContent = "Nothing in the part that could be read.";
    const shown = gaps.slice(0, 3).map((gap) => `${gap.what} (${gap.cause})`);
    const rest = gaps.length > shown.length ? `, and ${gaps.length - shown.length} more` : "";
    return [notice(`Missing: ${shown.join("; ")}${rest}`), ...parts];
  });
}
