// The parts of pages about machines, the store and OS updates.

import { element } from "./dom.js";
import { current, when } from "./known.js";
import { ago, badge, chart, detailed, duration, progress, RESOURCES, size, table, tile } from "./widgets.js";

/** @type {(machine: Machine) => string} */
export const health = ({ status, locked }) => {
  if (locked) return "locked";
  if (!status) return "unreachable";
  if (status.problems.length) return "unhealthy";
  return status.is_unreliable ? "unreliable" : "healthy";
};
/** @type {(model: Model) => Status[]} */
export const statuses = (model) => model.machines.flatMap((machine) => machine.status ?? []);

/** @type {(model: Model) => Element} */
export function averages(model) {
  const histories = statuses(model).map((status) => status.history);
  const length = Math.max(0, ...histories.map((history) => history.length));
  const tiles = RESOURCES.map((resource, column) => {
    const samples = Array.from({ length }, (_, index) => {
      const values = histories.flatMap((history) => history.at(index - length)?.[column] ?? []);
      return values.reduce((sum, value) => sum + value, 0) / values.length;
    });
    return tile(
      `${resource} · average, last ${duration(10 * length)}`,
      length ? `${Math.round(samples.reduce((sum, value) => sum + value, 0) / length)}%` : "unknown",
      chart(resource, samples),
    );
  });
  return element("div", { class: "tiles" }, ...tiles);
}

/** @type {(model: Model, rows?: number) => Element} */
export function machines(model, rows) {
  const states = new Map(
    (current(model.state.view)?.machines ?? []).map((machine) => [machine.id, machine.state ?? "ready"]),
  );
  /** @type {(machine: Machine) => string} */
  const state = (machine) =>
    (health(machine) === "healthy" && states.get(machine.id)?.replace("ready", "")) || health(machine);
  /** @type {(machine: Machine) => string} */
  const details = (machine) =>
    [machine.address, ...Object.entries(machine.metadata).map((pair) => pair.join("="))].join(" · ");
  const sorted = model.machines.toSorted(
    (a, b) => Number(health(a) === "healthy") - Number(health(b) === "healthy"),
  );
  return table(model, sorted, {
    title: "Machines",
    empty: "No machine is known.",
    rows,
    columns: ["Machine", "State", ...RESOURCES, "Version"],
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
export function updates(model) {
  const rollouts = table(model, model.view.rollouts, {
    title: "Rollouts",
    empty: "No release has been published. Upload one with proactl update publish.",
    columns: ["Group", "Version", "State", "Machines"],
    cells: (rollout) => {
      const group = statuses(model).filter((status) => status.update.group === rollout.group);
      const done = group.filter((status) => status.version === rollout.version).length;
      // A machine that does not respond may still have the old version, or be rebooting into the new one.
      const unknown = model.machines.length - statuses(model).length;
      const isKnown = unknown === 0 && current(model.state.machines) !== undefined;
      const state = rollout.halt
        ? "halted"
        : rollout.is_paused
          ? "paused"
          : done < group.length && rollout.version
            ? "updating"
            : isKnown
              ? "completed"
              : "unknown";
      return [
        detailed(rollout.group, `channel ${rollout.channel}`),
        rollout.version,
        detailed(badge(state), rollout.halt ?? ""),
        detailed(progress(done, group.length), unknown ? `${unknown} more do not respond` : ""),
      ];
    },
  });
  const updaters = table(model, model.machines, {
    title: "Machines",
    empty: "No machine is known.",
    columns: ["Machine", "Version", "Packages", "Group", "Updater", "Reboot lock"],
    cells: ({ id, name, status }) => [
      name,
      status?.version ?? "–",
      status?.update.packages_unix_s ? ago(status.update.packages_unix_s) : "unknown",
      status?.update.group ?? "–",
      status?.update.state === "downloading"
        ? progress(status.update.percent, 100)
        : detailed(badge(status?.update.state || "unknown"), status?.update.error ?? ""),
      !current(model.state.view)
        ? "unknown"
        : model.view.locks.some((lock) => lock.holder === id)
          ? badge("held")
          : "–",
    ],
  });
  return [
    ...when("Rollouts", model.state.view, () => [...feed(model), rollouts]),
    ...when("Machines", model.state.machines, () => [updaters]),
  ];
}

/** @type {(model: Model) => Element[]} */
export function store(model) {
  const members = table(
    model,
    model.machines.filter((machine) => machine.member || machine.status?.store.member),
    {
      title: "Members",
      empty: "No member has started.",
      columns: ["Machine", "Role", "Raft index", "Database"],
      cells: (machine) => {
        const member = machine.status?.store.member;
        const name = detailed(machine.name, member?.id ?? machine.member ?? "");
        if (!member) return [name, badge("down"), "–", "–"];
        const role = badge(
          member.is_leader ? "leader" : "follower",
          member.errors.length || !machine.status?.store.has_quorum ? "error" : "good",
        );
        return [
          name,
          detailed(role, member.errors.join(", ")),
          String(member.raft_index),
          size(member.size_bytes),
        ];
      },
    },
  );
  const all = model.machines.flatMap(
    (machine) => machine.status?.backups.map((backup) => ({ ...backup, machine: machine.name })) ?? [],
  );
  const backups = table(
    model,
    all.sort((a, b) => b.created_unix_s - a.created_unix_s),
    {
      title: "Backups",
      empty: "The machines that respond have no backups.",
      columns: ["Name", "Machine", "Created", "Revision", "Size"],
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
