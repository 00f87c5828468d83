// The JSON of /api/state and /api/audit, as far as the page uses it.

interface Status {
  version: string;
  uptime_s: number;
  usage: { cpu_percent: number; memory_percent: number; disk_percent: number };
  history: number[][];
  /** Thousandths of a CPU, and bytes of memory. */
  services: Record<string, number[]>;
  problems: string[];
  store: { has_quorum: boolean; members: Record<string, string[]>; member: Member | null };
  update: { state: string; percent: number; error: string; group: string; packages_unix_s: number | null };
  backups: { name: string; created_unix_s: number; revision: number; size_bytes: number }[];
}

interface Member {
  id: string;
  is_leader: boolean;
  raft_index: number;
  size_bytes: number;
  errors: string[];
}

interface Machine {
  id: string;
  name: string;
  address: string;
  metadata: Record<string, string>;
  member: string | null;
  status: Status | null;
  locked?: { reason: string };
}

interface Service {
  name: string;
  state: string;
  version: number;
  image: string | null;
  desired: number;
  ready: number;
  routes: { url: string }[];
  failure: { version: number; reason: string } | null;
  replicas: { unit: string; machine: string; version: number; phase: string; restarts: number }[];
  history: { version: number; cause: string; image: string | null }[];
}

interface Unit {
  name: string;
  machineID: string;
  systemdActiveState: string;
  systemdSubState: string;
  restarts?: number;
}

interface Volume {
  id: string;
  machine: string;
  users: string[];
}

interface Backup {
  volume: Volume;
  isCurrent: boolean;
  method: string;
  savedUnixS: number | null;
  sizeBytes: number | null;
  error: string | null;
  provenUnixS?: number | null;
  drillError?: string | null;
}

interface View {
  machines: { id: string; state?: string }[];
  services: Service[];
  volumes: Volume[];
  units: Unit[];
  locks: { group: string; holder: string; since_unix_s: number | null }[];
  rollouts: { group: string; channel: string; version: string; is_paused: boolean; halt: string | null }[];
  feed?: Feed | null;
}

interface Feed {
  url: string | null;
  is_off: boolean;
  checked_unix_s: number | null;
  error: string | null;
  releases: {
    channel: string;
    version: string;
    published_unix_s: number;
    is_security: boolean;
    fixes: string[];
    state: string;
  }[];
}

interface State {
  version: number;
  name: string;
  error: string | null;
  machines: Machine[];
  view: View | null;
  backups?: { records: Record<string, Backup> } | null;
  findings: { severity: string; kind: string; cause: string; remedy: string }[];
}

interface AuditEntry {
  time_unix_us: number;
  machine: string;
  text: string;
}

/** Everything that a page is rendered from. */
interface Model {
  state: State;
  view: View;
  /** Host names by machine ID. */
  names: Map<string, string>;
  /** The service or unit in the address. */
  subject: string;
  filter: string;
  /** The first visible row of each table, by its title. */
  offsets: Map<string, number>;
  logs: string | null;
  audit: AuditEntry[] | null;
}

type Content = Node | string;
