// The JSON of /api, as far as the page uses it.

interface Status {
  version: string;
  uptime_s: number;
  usage: { cpu_percent: number; memory_percent: number; disk_percent: number };
  history: number[][];
  /** Thousandths of a CPU, and bytes of memory. */
  services: Record<string, number[]>;
  routes?: Record<string, Traffic>;
  problems: string[];
  is_unreliable?: boolean;
  store: { has_quorum: boolean; members: Record<string, string[]>; member: Member | null };
  update: { state: string; percent: number; error: string; group: string; packages_unix_s: number | null };
  backups: { name: string; created_unix_s: number; revision: number; size_bytes: number }[];
}

interface Traffic {
  by_class: number[];
  slower: number[];
  total_ms: number;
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

interface Failure {
  version: number;
  reason: string;
  /** The unit and its machine. */
  replica: [string, string] | null;
}

interface Replica {
  unit: string;
  machine: string;
  version: number;
  phase: string;
  health: string;
  machineDown?: boolean;
}

interface Service {
  name: string;
  stack: string;
  stopped?: boolean;
  runs?: unknown;
  release?: { number: number; failure?: [string, Failure] };
  state: string;
  version: number;
  image: string | null;
  desired: number;
  ready: number;
  routes: { url: string }[];
  failure: Failure | null;
  replicas: Replica[];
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

/** `proa_base::known::Known`. */
type Known<T> =
  | { state: "current"; value: T; time_unix_s: number }
  | { state: "stale"; value: T; time_unix_s: number; cause: string }
  | { state: "unavailable"; cause: string };

/** `proa_base::known::Partial`. */
interface Gapped<T> {
  value: T;
  gaps: { what: string; cause: string }[];
}

interface State {
  version: number;
  name: string;
  machines: Known<Machine[]>;
  view: Known<View>;
  backups: Known<{ records: Record<string, Backup> }>;
  findings: Known<Gapped<{ severity: string; kind: string; cause: string; remedy: string }[]>>;
}

interface AuditEntry {
  time_unix_us: number;
  machine: string;
  text: string;
}

interface ListedVolume {
  name: string;
  stack: string | null;
  machine: string;
  available: boolean;
  deleting: boolean;
  users: string[];
  copy: string | null;
  sizeBytes: number | null;
}

interface Release {
  project: string;
  number: number;
  state: string;
  createdUnixS: number | null;
  user: string;
  origin?: { revision?: string | null };
  services: Record<string, { change?: string }>;
  removed?: string[];
  failure?: [string, Failure];
}

/** The data that is read only while a page needs it. */
interface Details {
  log: Known<Gapped<string[]>>;
  releases: Known<Gapped<Release[]>>;
  volumes: Known<Gapped<ListedVolume[]>>;
  audit: Known<Gapped<AuditEntry[]>>;
}

/** Everything that a page is rendered from. */
interface Model {
  state: State;
  /** The last values in `state`, whatever their age. */
  view: View;
  machines: Machine[];
  /** Host names by machine ID. */
  names: Map<string, string>;
  /** The project, service or unit in the address. */
  subject: string;
  filter: string;
  /** The first visible row of each table, by its title. */
  offsets: Map<string, number>;
  details: Details;
}

type Content = Node | string;
