// The pages, as functions from the model to elements.

import { element } from "./dom.js";
import { badge, chart, detailed, duration, link, progress, RESOURCES, size, table, tile } from "./widgets.js";

const OVERVIEW_ROWS = 6;

/** @type {(model: Model, id: string) => string} */
const nameOf = (model, id) => model.names.get(id) ?? id.slice(0, 8);
/** @type {(image: string | null) => string} */
const imageName = (image) =>
  image?.split("@")[0].replace(/^localhost\/proa\/(.*:.{12}).{52}$/, "$1") ?? "unit file";
/** @type {(unixSeconds: number) => string} */
const ago = (unixSeconds) => `${duration(Date.now() / 1000 - unixSeconds)} ago`;
/** @type {(machine: Machine) => string} */
const health = ({ status, locked }) =>
  locked ? "locked" : !status ? "unreachable" : status.problems.length ? "unhealthy" : "healthy";
/** @type {(model: Model) => Status[]} */
const statuses = (model) => model.state.machines.flatMap((machine) => machine.status ?? []);

/** @type {(model: Model) => Element} */
function summary(model) {
  const { machines, findings } = model.state;
  const all = statuses(model);
  const healthy = machines.filter((machine) => health(machine) === "healthy").length;
  const services = model.view.services.filter((service) => !["completed", "stopped"].includes(service.state));
  const ready = services.reduce((sum, service) => sum + service.ready, 0);
  const desired = services.reduce((sum, service) => sum + service.desired, 0);
  const members = Math.max(0, ...all.map((status) => Object.keys(status.store.members).length));
  const hasQuorum = all.some((status) => status.store.has_quorum);
  /** @type {(missing: number, good: string, bad: string) => Element} */
  const verdict = (missing, good, bad) =>
    missing > 0 ? badge(`${missing} ${bad}`, "warning") : badge(good, "good");
  return element(
    "div",
    { class: "tiles" },
    tile(
      "Machines",
      `${healthy} of ${machines.length}`,
      verdict(machines.length - healthy, "all healthy", "not healthy"),
    ),
    tile(
      "Replicas",
      `${ready} of ${desired}`,
      model.state.view ? verdict(desired - ready, "all ready", "not ready") : badge("unknown"),
    ),
    tile(
      "Store members",
      `${all.filter((status) => status.store.member).length} of ${members}`,
      hasQuorum ? badge("quorum", "good") : badge("no quorum", "error"),
    ),
    tile(
      "Doctor",
      `${findings.length} ${findings.length === 1 ? "finding" : "findings"}`,
      findings.length ? badge("needs attention", findings[0].severity) : badge("no problems", "good"),
    ),
  );
}

/** @type {(model: Model) => Element} */
function averages(model) {
  const histories = statuses(model).map((status) => status.history);
  const length = Math.max(0, ...histories.map((history) => history.length));
  const tiles = RESOURCES.map((resource, column) => {
    const samples = Array.from({ length }, (_, index) => {
      const values = histories.flatMap((history) => history.at(index - length)?.[column] ?? []);
      return values.reduce((sum, value) => sum + value, 0) / values.length;
    });
    return tile(
      `${resource} · average, last ${duration(10 * length)}`,
      `${Math.round(samples.at(-1) ?? 0)}%`,
      chart(resource, samples),
    );
  });
  return element("div", { class: "tiles" }, ...tiles);
}

/** @type {(model: Model, rows?: number) => Element} */
function machines(model, rows) {
  const states = new Map(model.view.machines.map((machine) => [machine.id, machine.state ?? "ready"]));
  /** @type {(machine: Machine) => string} */
  const state = (machine) =>
    (health(machine) === "healthy" && states.get(machine.id)?.replace("ready", "")) || health(machine);
  /** @type {(machine: Machine) => string} */
  const details = (machine) =>
    [machine.address, ...Object.entries(machine.metadata).map((pair) => pair.join("="))].join(" · ");
  const sorted = model.state.machines.toSorted(
    (a, b) => Number(health(a) === "healthy") - Number(health(b) === "healthy"),
  );
  return table(model, sorted, {
    title: "Machines",
    empty: "Contacting the machines…",
    rows,
    columns: ["Machine", "State", ...RESOURCES, "Version"],
    text: (machine) => [machine.name, details(machine), state(machine), machine.status?.version],
    cells: (machine) => [
      detailed(machine.name, details(machine)),
      detailed(badge(state(machine)), machine.status?.problems.join(", ") ?? ""),
      ...RESOURCES.map((resource, column) => {
        const samples = machine.status?.history.map((sample) => sample[column]) ?? [];
        return samples.length
          ? element("span", { class: "usage" }, chart(resource, samples), `${samples.at(-1)}%`)
          : "–";
      }),
      machine.status
        ? detailed(element("span", {}, machine.status.version), `up ${duration(machine.status.uptime_s)}`)
        : "–",
    ],
  });
}

/** @type {(model: Model, service: Service) => Content} */
function usage(model, service) {
  const samples = statuses(model).flatMap((status) =>
    status.services[service.name] ? [status.services[service.name]] : [],
  );
  const [cpuMillis, memoryBytes] = [0, 1].map((column) => samples.reduce((sum, it) => sum + it[column], 0));
  return samples.length
    ? detailed(`${(cpuMillis / 10).toFixed(1)}% CPU`, `${size(memoryBytes)} memory`)
    : "–";
}

/** @type {(model: Model, service: Service) => Backup[]} */
const backupsOf = (model, service) =>
  Object.values(model.state.backups?.records ?? {}).filter(
    (record) => record.isCurrent && record.volume.users.includes(service.name),
  );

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
  const oldest = backupsOf(model, service).toSorted((a, b) => rank(a) - rank(b))[0];
  return count
    ? detailed(`${count} ${count === 1 ? "volume" : "volumes"}`, oldest ? lastBackup(oldest) : "no backup")
    : "–";
}

/** @type {(model: Model, service: Service) => Element} */
function volumes(model, service) {
  const records = backupsOf(model, service);
  const items = model.view.volumes.filter((volume) => volume.users.includes(service.name));
  return table(model, items, {
    title: "Volumes",
    empty: "This service has no volumes.",
    columns: ["Volume", "Machine", "Last backup", "Last proven", "Backup size"],
    text: (volume) => [volume.id, nameOf(model, volume.machine)],
    cells: (volume) => {
      const record = records.find((it) => it.volume.id === volume.id);
      return [
        volume.id,
        nameOf(model, volume.machine),
        detailed(record ? lastBackup(record) : "no backup", record?.error ?? ""),
        detailed(record?.provenUnixS ? ago(record.provenUnixS) : "never", record?.drillError ?? ""),
        record?.sizeBytes ? size(record.sizeBytes) : "–",
      ];
    },
  });
}

/** @type {(model: Model, items: Service[], rows?: number) => Element} */
function services(model, items, rows) {
  return table(model, items, {
    title: "Services",
    empty: "No services. Deploy one with fleetctl up.",
    rows,
    columns: ["Service", "State", "Replicas", "Version", "Machines", "Usage", "Data"],
    text: (service) => [service.name, service.state, service.image],
    cells: (service) => {
      const names = [...new Set(service.replicas.map((replica) => nameOf(model, replica.machine)))].sort();
      return [
        detailed(
          link("service", service.name),
          [imageName(service.image), ...service.routes.map((route) => route.url)].join(" · "),
        ),
        badge(service.state),
        progress(service.ready, service.desired),
        `v${service.version}`,
        names.length > 2 ? `${names.length} machines` : names.join(", "),
        usage(model, service),
        data(model, service),
      ];
    },
  });
}

/** @type {(model: Model, title: string, items: Unit[]) => Element} */
function units(model, title, items) {
  return table(model, items, {
    title,
    empty: "Nothing is running.",
    columns: ["Unit (opens its log)", "State", "Machine", "Restarts"],
    text: (unit) => [unit.name, unit.systemdActiveState, nameOf(model, unit.machineID)],
    cells: (unit) => [
      link("unit", unit.name),
      badge(unit.systemdActiveState ?? "unknown"),
      nameOf(model, unit.machineID),
      String(unit.restarts ?? 0),
    ],
  });
}

/** @type {(model: Model, items: Service[]) => Element} */
function deploys(model, items) {
  const versions = items.flatMap((service) =>
    service.history.toSorted((a, b) => b.version - a.version).map((version) => ({ service, ...version })),
  );
  return table(model, versions, {
    title: "Deploys",
    empty: "Nothing has been deployed.",
    columns: ["Service", "Version", "State", "Replicas", "Image"],
    text: ({ service, image, cause }) => [service.name, image, cause],
    cells: ({ service, version, cause, image }) => [
      link("service", service.name),
      detailed(`v${version}`, cause),
      service.failure?.version === version
        ? detailed(badge("failed"), service.failure.reason)
        : badge(version === service.version ? service.state : "replaced"),
      progress(service.replicas.filter((replica) => replica.version === version).length, service.desired),
      imageName(image),
    ],
  });
}

/** @type {(model: Model, rows?: number) => Element} */
function findings(model, rows) {
  return table(model, model.state.findings, {
    title: "Findings",
    empty: "No problems found.",
    rows,
    columns: ["Severity", "Cause and remedy"],
    text: (finding) => [finding.kind, finding.cause],
    cells: (finding) => [badge(finding.severity), detailed(finding.cause, finding.remedy)],
  });
}

/** @type {(model: Model) => Element[]} */
function feed(model) {
  const { feed } = model.view;
  const none = feed?.is_off
    ? "It is turned off."
    : "None is followed. Select one with proactl update follow.";
  const source = table(model, feed?.url ? [feed] : [], {
    title: "Feed",
    empty: feed ? none : "Its state is unknown.",
    columns: ["URL", "Last check", "State"],
    text: ({ url }) => [url],
    cells: ({ url, checked_unix_s: checked, error }) => [
      url ?? "",
      checked ? ago(checked) : "–",
      detailed(badge(error ? "failed" : checked ? "current" : "checking"), error ?? ""),
    ],
  });
  const releases = table(model, feed?.releases ?? [], {
    title: "Waiting releases",
    empty: "",
    columns: ["Release", "Published", "Kind and fixes", "State"],
    text: ({ version, channel, fixes }) => [version, channel, ...fixes],
    cells: (release) => [
      detailed(release.version, `channel ${release.channel}`),
      ago(release.published_unix_s),
      detailed(release.is_security ? badge("security") : "ordinary", release.fixes.join(", ")),
      release.state,
    ],
  });
  return feed?.releases.length ? [source, releases] : [source];
}

/** @type {(model: Model) => Element[]} */
function updates(model) {
  const rollouts = table(model, model.view.rollouts, {
    title: "Rollouts",
    empty: "No release has been published. Upload one with proactl update publish.",
    columns: ["Group", "Version", "State", "Machines"],
    text: (rollout) => [rollout.group, rollout.version],
    cells: (rollout) => {
      const group = statuses(model).filter((status) => status.update.group === rollout.group);
      const done = group.filter((status) => status.version === rollout.version).length;
      const state = rollout.halt
        ? "halted"
        : rollout.is_paused
          ? "paused"
          : done === group.length || !rollout.version
            ? "completed"
            : "updating";
      return [
        detailed(rollout.group, `channel ${rollout.channel}`),
        rollout.version,
        detailed(badge(state), rollout.halt ?? ""),
        progress(done, group.length),
      ];
    },
  });
  const updaters = table(model, model.state.machines, {
    title: "Machines",
    empty: "Contacting the machines…",
    columns: ["Machine", "Version", "Packages", "Group", "Updater", "Reboot lock"],
    text: ({ name, status }) => [name, status?.version, status?.update.group, status?.update.state],
    cells: ({ id, name, status }) => [
      name,
      status?.version ?? "–",
      status?.update.packages_unix_s ? ago(status.update.packages_unix_s) : "unknown",
      status?.update.group ?? "–",
      status?.update.state === "downloading"
        ? progress(status.update.percent, 100)
        : detailed(badge(status?.update.state || "unknown"), status?.update.error ?? ""),
      model.view.locks.some((lock) => lock.holder === id) ? badge("held") : "–",
    ],
  });
  return [...feed(model), rollouts, updaters];
}

/** @type {(model: Model) => Element[]} */
function store(model) {
  const members = table(
    model,
    model.state.machines.filter((machine) => machine.member || machine.status?.store.member),
    {
      title: "Members",
      empty: "No member has started.",
      columns: ["Machine", "Role", "Raft index", "Database"],
      text: (machine) => [machine.name, machine.member],
      cells: (machine) => {
        const member = machine.status?.store.member;
        const name = detailed(machine.name, member?.id ?? machine.member ?? "");
        if (!member) return [name, badge("down"), "–", "–"];
        const role = badge(member.is_leader ? "leader" : "follower", member.errors.length ? "error" : "good");
        return [
          name,
          detailed(role, member.errors.join(", ")),
          String(member.raft_index),
          size(member.size_bytes),
        ];
      },
    },
  );
  const all = model.state.machines.flatMap(
    (machine) => machine.status?.backups.map((backup) => ({ ...backup, machine: machine.name })) ?? [],
  );
  const backups = table(
    model,
    all.sort((a, b) => b.created_unix_s - a.created_unix_s),
    {
      title: "Backups",
      empty: "No backups yet.",
      columns: ["Name", "Machine", "Created", "Revision", "Size"],
      text: (backup) => [backup.name, backup.machine],
      cells: (backup) => [
        backup.name,
        backup.machine,
        ago(backup.created_unix_s),
        String(backup.revision),
        size(backup.size_bytes),
      ],
    },
  );
  return [members, backups];
}

/** @type {(model: Model) => Element} */
function audit(model) {
  return table(model, model.audit ?? [], {
    title: "Recent entries",
    empty: model.audit ? "No recent entries." : "Loading…",
    columns: ["Time", "Machine", "Entry"],
    text: (entry) => [entry.machine, entry.text],
    cells: (entry) => [
      new Date(entry.time_unix_us / 1000).toLocaleString(),
      entry.machine,
      element("code", {}, entry.text),
    ],
  });
}

/** @type {(model: Model) => Element[]} */
function service(model) {
  const found = model.view.services.filter(({ name }) => name === model.subject);
  const replicas = new Set(found.flatMap(({ replicas }) => replicas.map(({ unit }) => unit)));
  return [
    services(model, found),
    units(
      model,
      "Replicas",
      model.view.units.filter(({ name }) => replicas.has(name)),
    ),
    ...found.map((it) => volumes(model, it)),
    deploys(model, found),
  ];
}

/** @type {(model: Model) => Element[]} */
function unit(model) {
  const lines = (model.logs ?? "Loading…")
    .split("\n")
    .filter((line) => line.toLowerCase().includes(model.filter));
  return [
    units(
      { ...model, filter: "" },
      "State",
      model.view.units.filter(({ name }) => name === model.subject),
    ),
    element(
      "section",
      {},
      element("h2", {}, "Log"),
      element("pre", { tabindex: 0 }, element("code", {}, lines.join("\n"))),
    ),
  ];
}

/** @type {(model: Model) => Element[]} */
function overview(model) {
  const problems = model.state.findings.length ? [findings(model, OVERVIEW_ROWS)] : [];
  const tiles = model.state.machines.length ? [summary(model), ...problems, averages(model)] : [];
  return [...tiles, machines(model, OVERVIEW_ROWS), services(model, model.view.services, OVERVIEW_ROWS)];
}

/**
 * The pages with a title are in the navigation.
 * @type {{id: string, title?: string, render: (model: Model) => Element[]}[]}
 */
export const PAGES = [
  { id: "overview", title: "Overview", render: overview },
  { id: "machines", title: "Machines", render: (model) => [averages(model), machines(model)] },
  { id: "services", title: "Services", render: (model) => [services(model, model.view.services)] },
  { id: "units", title: "Units", render: (model) => [units(model, "Units", model.view.units)] },
  { id: "deploys", title: "Deploys", render: (model) => [deploys(model, model.view.services)] },
  { id: "updates", title: "OS updates", render: updates },
  { id: "store", title: "Store", render: store },
  { id: "doctor", title: "Doctor", render: (model) => [findings(model)] },
  { id: "audit", title: "Audit log", render: (model) => [audit(model)] },
  { id: "service", render: service },
  { id: "unit", render: unit },
];
