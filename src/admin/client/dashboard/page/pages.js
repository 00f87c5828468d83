// The pages, as functions from the model to elements.

import { element } from "./dom.js";
import { current, when, whenPartial } from "./known.js";
import { averages, health, machines, statuses, store, updates } from "./machines.js";
import { log, releases, routes, services, units, versions, volumes } from "./projects.js";
import { badge, detailed, table, tile } from "./widgets.js";

const OVERVIEW_ROWS = 6;

/** @type {(missing: number, good: string, bad: string) => Element} */
const verdict = (missing, good, bad) =>
  missing > 0 ? badge(`${missing} ${bad}`, "warning") : badge(good, "good");

/**
 * A tile, which has a number only if that is current.
 * @type {<T>(label: string, known: Known<T>, render: (value: T) => [string, Element]) => Element}
 */
const figure = (label, known, render) =>
  known.state === "current"
    ? tile(label, ...render(known.value))
    : tile(label, "unknown", element("small", {}, known.cause));

/** @type {(model: Model) => Element} */
function summary(model) {
  const { state } = model;
  const tiles = [
    figure("Machines", state.machines, (all) => {
      const healthy = all.filter((machine) => health(machine) === "healthy").length;
      return [`${healthy} of ${all.length}`, verdict(all.length - healthy, "all healthy", "not healthy")];
    }),
    figure("Replicas", state.view, (view) => {
      const all = view.services.filter((service) => !["completed", "stopped"].includes(service.state));
      // A rolling update has one more for a while.
      const ready = all.reduce((sum, service) => sum + Math.min(service.ready, service.desired), 0);
      const desired = all.reduce((sum, service) => sum + service.desired, 0);
      return [`${ready} of ${desired}`, verdict(desired - ready, "all ready", "not ready")];
    }),
    figure("Store members", state.machines, (all) => {
      const up = statuses(model).map((status) => status.store);
      const members = Math.max(
        all.filter((it) => it.member).length,
        ...up.map((it) => Object.keys(it.members).length),
      );
      const quorum = up.some((it) => it.has_quorum) ? badge("quorum", "good") : badge("no quorum", "error");
      return [`${up.filter((it) => it.member).length} of ${members}`, quorum];
    }),
    figure("Doctor", state.findings, ({ value, gaps }) => {
      const none = gaps.length ? badge("incomplete") : badge("no problems", "good");
      const count = `${value.length} ${value.length === 1 ? "finding" : "findings"}`;
      return [count, value.length ? badge("needs attention", value[0].severity) : none];
    }),
  ];
  return element("div", { class: "tiles" }, ...tiles);
}

/** @type {(model: Model, rows?: number) => Element[]} */
const findings = (model, rows) =>
  whenPartial("Findings", model.state.findings, (all) => [
    table(model, all, {
      title: "Findings",
      empty: "No problems found.",
      rows,
      columns: ["Severity", "Kind", "Cause and remedy"],
      cells: (finding) => [badge(finding.severity), finding.kind, detailed(finding.cause, finding.remedy)],
    }),
  ]);

/** @type {(model: Model) => Element[]} */
const audit = (model) =>
  whenPartial("Audit log", model.details.audit, (all) => [
    table(model, all, {
      title: "Recent entries",
      empty: "No recent entries.",
      columns: ["Time", "Machine", "Entry"],
      cells: (entry) => [
        new Date(entry.time_unix_us / 1000).toLocaleString(),
        entry.machine,
        element("code", {}, entry.text),
      ],
    }),
  ]);

/** @type {(model: Model, render: () => Element[]) => Element[]} */
const ofServices = (model, render) => when("Services", model.state.view, render);

/** @type {(model: Model, render: () => Element[]) => Element[]} */
const ofMachines = (model, render) => when("Machines", model.state.machines, render);

/**
 * On a page with a log, the filter searches only that.
 * @type {(model: Model) => Model}
 */
const unfiltered = (model) => ({ ...model, filter: "" });

/** @type {(model: Model, found: Service[], render: () => Element[]) => Element[]} */
const ifDeployed = (model, found, render) =>
  ofServices(model, () =>
    found.length
      ? render()
      : [element("section", {}, element("p", { class: "note empty" }, "It is not deployed."))],
  );

/** @type {(model: Model) => Element[]} */
function project(model) {
  const plain = unfiltered(model);
  const found = model.view.services.filter(({ stack }) => stack === model.subject);
  return [
    ...ifDeployed(model, found, () => [services(plain, found)]),
    ...releases(plain),
    ...routes(plain, found),
    ...volumes(plain, ({ stack }) => stack === model.subject),
    ...log(model),
  ];
}

/** @type {(model: Model) => Element[]} */
function service(model) {
  const plain = unfiltered(model);
  const found = model.view.services.filter(({ name }) => name === model.subject);
  const names = new Set(found.flatMap(({ replicas }) => replicas.map(({ unit }) => unit)));
  const replicas = model.view.units.filter(({ name }) => names.has(name));
  return [
    ...ifDeployed(model, found, () => [
      services(plain, found),
      units(plain, "Replicas", replicas),
      versions(plain, found),
    ]),
    ...routes(plain, found),
    ...volumes(plain, ({ users }) => users.includes(model.subject)),
    ...log(model),
  ];
}

/** @type {(model: Model) => Element[]} */
function unit(model) {
  const own = model.view.units.filter(({ name }) => name === model.subject);
  const owners = model.view.services.filter(({ name }) => model.subject.startsWith(`${name}@`));
  const plain = unfiltered(model);
  return [
    ...ofServices(model, () => [units(plain, "State", own), ...owners.map((it) => services(plain, [it]))]),
    ...log(model),
  ];
}

/** @type {(model: Model) => Element[]} */
const overview = (model) => [
  summary(model),
  ...(current(model.state.findings)?.value.length ? findings(model, OVERVIEW_ROWS) : []),
  ...ofMachines(model, () => [averages(model), machines(model, OVERVIEW_ROWS)]),
  ...ofServices(model, () => [services(model, model.view.services, OVERVIEW_ROWS)]),
];

/**
 * The pages with a title are in the navigation. `details` are read while the page is open.
 * @type {{id: string, title?: string, details?: (keyof Details)[], render: (model: Model) => Element[]}[]}
 */
export const PAGES = [
  { id: "overview", title: "Overview", render: overview },
  {
    id: "machines",
    title: "Machines",
    render: (model) => ofMachines(model, () => [averages(model), machines(model)]),
  },
  {
    id: "services",
    title: "Services",
    details: ["volumes"],
    render: (model) => [
      ...ofServices(model, () => [services(model, model.view.services)]),
      ...volumes(model, () => true),
    ],
  },
  {
    id: "units",
    title: "Units",
    render: (model) => when("Units", model.state.view, (view) => [units(model, "Units", view.units)]),
  },
  {
    id: "deploys",
    title: "Deploys",
    details: ["releases"],
    render: (model) => [
      ...releases(model),
      ...ofServices(model, () => [versions(model, model.view.services)]),
    ],
  },
  { id: "updates", title: "OS updates", render: updates },
  { id: "store", title: "Store", render: (model) => ofMachines(model, () => store(model)) },
  { id: "doctor", title: "Doctor", render: (model) => findings(model) },
  { id: "audit", title: "Audit log", details: ["audit"], render: audit },
  { id: "project", details: ["releases", "volumes", "log"], render: project },
  { id: "service", details: ["volumes", "log"], render: service },
  { id: "unit", details: ["log"], render: unit },
];
