// The parts of pages about projects: services, releases, routes, volumes and logs.

import { element } from "./dom.js";
import { current, when, whenPartial } from "./known.js";
import { statuses } from "./machines.js";
import { ago, badge, detailed, link, progress, size, table } from "./widgets.js";

/** As in `proa_machine_api::traffic`. */
const BOUNDS_MS = [5, 25, 100, 250, 1000, 2500, 10000];
const WINDOW_S = 300;

/** @type {(model: Model, id: string) => string} */
const nameOf = (model, id) => model.names.get(id) ?? id.slice(0, 8);
/** @type {(image: string | null) => string} */
const imageName = (image) =>
  image?.split("@")[0].replace(/^localhost\/proa\/(.*:.{12}).{52}$/, "$1") ?? "unit file";
/** @type {(replica: Replica) => boolean} */
const isReady = ({ phase, health, machineDown }) =>
  phase === "completed" || (phase !== "preparing" && health === "healthy" && !machineDown);

/** @type {(model: Model, service: Service) => Content} */
function usage(model, service) {
  const samples = statuses(model).flatMap((status) =>
    status.services[service.name] ? [status.services[service.name]] : [],
  );
  const [cpuMillis, memoryBytes] = [0, 1].map((column) => samples.reduce((sum, it) => sum + it[column], 0));
  return samples.length && current(model.state.machines)
    ? detailed(`${(cpuMillis / 10).toFixed(1)}% CPU`, `${size(memoryBytes)} memory`)
    : "–";
}

/** @type {(model: Model) => Backup[] | undefined} */
function backups(model) {
  const records = current(model.state.backups)?.records;
  return records && Object.values(records).filter((record) => record.isCurrent);
}

/** @type {(record: Backup) => string} */
function lastBackup(record) {
  if (record.method === "excluded") return "not backed up";
  const saved = record.savedUnixS ? `backup ${ago(record.savedUnixS)}` : "no backup";
  return record.error ? `${saved}, the last has failed` : saved;
}

/**
 * The number of a service's volumes, and the backup that is furthest behind.
 * @type {(model: Model, service: Service) => Content}
 */
function data(model, service) {
  const count = model.view.volumes.filter((volume) => volume.users.includes(service.name)).length;
  /** @type {(record: Backup) => number} */
  const rank = (record) =>
    record.method === "excluded" ? Infinity : record.error ? 0 : (record.savedUnixS ?? 1);
  const own = backups(model)?.filter((record) => record.volume.users.includes(service.name));
  const oldest = own?.toSorted((a, b) => rank(a) - rank(b))[0];
  return count
    ? detailed(
        `${count} ${count === 1 ? "volume" : "volumes"}`,
        oldest ? lastBackup(oldest) : own ? "no backup" : "backups unknown",
      )
    : "–";
}

/** @type {(model: Model, isWanted: (volume: ListedVolume) => boolean) => Element[]} */
export function volumes(model, isWanted) {
  /** @type {(volume: ListedVolume) => string} */
  const state = ({ deleting, available, copy, users }) => {
    if (deleting) return "deleting";
    if (!available) return "machine down";
    if (copy && copy !== "present") return copy === "old" ? "old copy" : "missing";
    return users.length ? "available" : "unused";
  };
  /** @type {(volume: ListedVolume) => Content[]} */
  const cells = (volume) => {
    const all = backups(model);
    const record = all?.find((it) => it.volume.id === volume.name && it.volume.machine === volume.machine);
    return [
      detailed(volume.name, volume.users.join(", ")),
      badge(state(volume)),
      nameOf(model, volume.machine),
      volume.sizeBytes == null ? "not measured" : size(volume.sizeBytes),
      detailed(record ? lastBackup(record) : all ? "no backup" : "unknown", record?.error ?? ""),
      detailed(
        record?.provenUnixS ? ago(record.provenUnixS) : all ? "never" : "unknown",
        record?.drillError ?? "",
      ),
    ];
  };
  const columns = ["Volume", "State", "Machine", "Size", "Last backup", "Last proven"];
  return whenPartial("Volumes", model.details.volumes, (all) => [
    table(model, all.filter(isWanted), { title: "Volumes", empty: "No volumes.", columns, cells }),
  ]);
}

/** @type {(model: Model, items: Service[], rows?: number) => Element} */
export function services(model, items, rows) {
  return table(model, items, {
    title: "Services",
    empty: "No services. Deploy one with fleetctl up.",
    rows,
    columns: ["Service", "Project", "State", "Replicas", "Version", "Machines", "Usage", "Data"],
    cells: (service) => {
      const names = [...new Set(service.replicas.map((replica) => nameOf(model, replica.machine)))].sort();
      return [
        detailed(
          link("service", service.name),
          [imageName(service.image), ...service.routes.map((route) => route.url)].join(" · "),
        ),
        link("project", service.stack),
        detailed(
          badge(
            service.runs && service.state === "stopped" && !service.stopped ? "scheduled" : service.state,
          ),
          service.release?.failure?.[0] === service.name
            ? `release ${service.release.number} has failed`
            : "",
        ),
        progress(Math.min(service.ready, service.desired), service.desired),
        `v${service.version}`,
        names.length > 2 ? `${names.length} machines` : names.join(", "),
        usage(model, service),
        data(model, service),
      ];
    },
  });
}

/** @type {(model: Model, title: string, items: Unit[]) => Element} */
export function units(model, title, items) {
  const silent = new Set(model.machines.filter(({ status }) => !status).map(({ id }) => id));
  /** @type {(unit: Unit) => boolean} */
  const isSilent = (unit) => silent.has(unit.machineID);
  return table(model, items, {
    title,
    empty: "Nothing is running.",
    columns: ["Unit (opens its log)", "State", "Machine", "Restarts"],
    cells: (unit) => [
      link("unit", unit.name),
      badge(isSilent(unit) ? "unknown" : (unit.systemdActiveState ?? "unknown")),
      nameOf(model, unit.machineID),
      String(unit.restarts ?? 0),
    ],
  });
}

/** @type {(model: Model, items: Service[]) => Element} */
export function versions(model, items) {
  const all = items.flatMap((service) =>
    service.history.toSorted((a, b) => b.version - a.version).map((version) => ({ service, ...version })),
  );
  return table(model, all, {
    title: "Versions",
    empty: "Nothing has been deployed.",
    columns: ["Service", "Version", "State", "Ready replicas", "Image"],
    cells: ({ service, version, cause, image }) => {
      const own = service.replicas.filter((replica) => replica.version === version);
      const earlier = own.length ? "still running" : "earlier";
      return [
        link("service", service.name),
        detailed(`v${version}`, cause),
        service.failure?.version === version
          ? detailed(badge("failed"), service.failure.reason)
          : badge(version === service.version ? service.state : earlier),
        own.length || version === service.version
          ? progress(own.filter(isReady).length, service.desired)
          : "–",
        imageName(image),
      ];
    },
  });
}

/** @type {(release: Release) => Content} */
function outcome({ failure, services, removed }) {
  if (failure) {
    const [service, { reason, replica }] = failure;
    return element("div", {}, `${service} failed: ${reason} `, link("unit", replica?.[0] ?? service, "Log"));
  }
  const changes = Object.entries(services).flatMap(([name, { change }]) =>
    change ? `${name}: ${change}` : [],
  );
  return [...changes, ...(removed ?? []).map((name) => `${name}: remove`)].join("; ");
}

/** @type {(model: Model) => Element[]} */
export function releases(model) {
  return whenPartial("Releases", model.details.releases, (all) => [
    table(model, all, {
      title: "Releases",
      empty: "No releases.",
      columns: ["Project", "Release", "State", "Time", "User", "Changes, or the failure"],
      cells: (release) => [
        link("project", release.project),
        detailed(String(release.number), release.origin?.revision?.slice(0, 8) ?? ""),
        badge(release.state),
        release.createdUnixS ? new Date(release.createdUnixS * 1000).toLocaleString() : "–",
        release.user,
        outcome(release),
      ],
    }),
  ]);
}

/** @type {(model: Model, items: Service[]) => Element[]} */
export function routes(model, items) {
  const all = items.flatMap((service) => service.routes.map(({ url }) => ({ url, service: service.name })));
  /** @type {(route: {url: string, service: string}) => Content[]} */
  const cells = ({ url, service }) => {
    const parts = statuses(model).flatMap((status) => status.routes?.[url] ?? []);
    /** @type {(count: (part: Traffic) => number) => number} */
    const sum = (count) => parts.reduce((total, part) => total + count(part), 0);
    const requests = sum((part) => part.by_class.reduce((total, it) => total + it, 0));
    const errors = sum((part) => part.by_class[4]);
    const bound = BOUNDS_MS.find((_, index) => sum((part) => part.slower[index]) <= requests / 20);
    const latency = detailed(
      `${Math.round(sum((part) => part.total_ms) / requests)} ms`,
      bound ? `95% within ${bound} ms` : "over 5% above 10 s",
    );
    const share = `${errors} (${Math.round((100 * errors) / requests)}%)`;
    return [
      url,
      link("service", service),
      String(requests),
      requests ? share : "–",
      requests ? latency : "–",
    ];
  };
  const silent = model.machines.filter(({ status }) => !status?.routes).length;
  const title = `Routes, last ${WINDOW_S / 60} min${silent ? `, without ${silent} of the machines` : ""}`;
  const columns = ["Route", "Service", "Requests", "Server errors", "Latency"];
  return all.length
    ? when("Requests", model.state.machines, () => [table(model, all, { title, empty: "", columns, cells })])
    : [];
}

/** @type {(model: Model) => Element[]} */
export function log(model) {
  return whenPartial("Log", model.details.log, (lines) => [
    element(
      "section",
      {},
      element("h2", {}, model.filter ? "Log (UTC), searched on the machines" : "Log (UTC)"),
      lines.length
        ? element("pre", { tabindex: 0 }, element("code", {}, lines.join("\n")))
        : element("p", { class: "note empty" }, model.filter ? "No line has this text." : "No lines."),
    ),
  ]);
}
