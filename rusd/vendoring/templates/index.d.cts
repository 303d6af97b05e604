
/** A key, a prefix or a value. A string is encoded as UTF-8. */
export type Bytes = string | Uint8Array;

/** How the keys and values in a result become strings. */
export type Encoding = 'utf8' | 'latin1' | 'hex' | 'base64';

/** The argument of a test function in Vitest or node:test. */
export type TestContext = { onTestFinished: unknown; task: unknown } | { after: unknown } | { signal: unknown };

/**
 * Starts an in-memory server that stops with the test. The test fails if one of its faults hits nothing, and a
 * failed test prints the server's timeline. If RUSD_TIMELINE_DIR names a folder, it also saves a web page there.
 *
 * If RUSD_ETCD_BINARY names a real etcd, that is the server, and a test that needs rusd is skipped.
 *
 * @param t The test's context. Leave it out under Jest.
 * @param flags etcd's flags, such as "--max-request-bytes=1000", and "--frozen-time", "--tls" and "--auth".
 */
export function startEtcd(t: TestContext, ...flags: string[]): Promise<Etcd>;
export function startEtcd(...flags: string[]): Promise<Etcd>;

/** Like `startEtcd`, for `size` members, by default 3. It returns when they have a leader. */
export function startCluster(t: TestContext, size?: number, ...flags: string[]): Promise<Cluster>;
export function startCluster(size?: number, ...flags: string[]): Promise<Cluster>;

/**
 * Starts a server outside a test, as in `beforeAll`. It runs until `close()`, or until Node exits.
 *
 * With RUSD_ETCD_BINARY, a flag or method that needs rusd throws an error whose `needsRusd` is true.
 */
export function launchEtcd(...flags: string[]): Promise<Etcd>;

/** Like `launchEtcd`, for `size` members, by default 3. */
export function launchCluster(size?: number, ...flags: string[]): Promise<Cluster>;

/** Returns the running server, cluster or fault proxy that wrote this file with `--ready-file`. */
export function connect<T extends Etcd = Etcd>(readyFile: string): T;

/** Where clients connect. For a cluster, the singular fields refer to the first member. */
export interface Address {
  /** Such as "http://127.0.0.1:41234". */
  readonly url: string;
  /** Such as "127.0.0.1:41234". */
  readonly endpoint: string;
  readonly host: string;
  readonly port: number;
  /** One for each member. */
  readonly urls: string[];
  /** One for each member. */
  readonly endpoints: string[];
  /** The environment variables for etcdctl. */
  readonly env: Record<string, string>;
}

/** The address of one client. */
export interface NamedAddress extends Address {
  readonly name: string;
}

/** A call that the server received from a client. */
export interface Call {
  /** Such as "KV/Put". */
  method: string;
  /** The request as etcd's JSON gateway shows it, with keys and values in base64. */
  request: Record<string, any>;
  /** The name from `addressFor`, if the call arrived on such an address. */
  client?: string;
}

export interface Lease {
  /** In decimal digits. */
  id: string;
  /** The remaining time to live, in seconds. */
  ttl: number;
  grantedTtl: number;
  keys: string[];
  /** The name from `addressFor`, or "". */
  client: string;
}

export interface Watch {
  /** For the option `watch` of `breakWatches`. This is not etcd's watch id. */
  id: number;
  key: string;
  /** The exclusive end of the watched range, or "" for a single key. */
  rangeEnd: string;
  /** The name from `addressFor`, or "". */
  client: string;
  /** The number of events that the watch has received. */
  events: number;
}

/** Calls or watch events that the server holds back until they are released or the test ends. */
export interface Hold {
  @Hold@
}

/** A delay of calls. It lasts until you end it or the test finishes. */
export interface Delay {
  @Delay@
}

/** Errors or dropped responses. They last until they are used up, you end them or the test finishes. */
export interface Failure {
  @Failure@
}

/** A period during which the server is unavailable. It lasts until you end it or the test finishes. */
export interface Outage {
  @Outage@
}

/** A server, a member of a cluster, or a whole cluster. All durations are in seconds, like etcd's TTLs. */
export interface Etcd extends Address {
  /** With --tls, the paths of the CA certificate, and of the client's certificate and key. */
  readonly caFile?: string;
  readonly certFile?: string;
  readonly keyFile?: string;
  /** With --auth, the login for clients. */
  readonly user?: string;
  readonly password?: string;
  /** Whether the timeline shows the values of keys. */
  showValues: boolean;
  /** The live timeline page, which also works at a breakpoint. The URL contains the control API's token. */
  readonly timelineUrl: string;

  @Etcd@

  /** Return the calls of all clients, oldest first. */
  calls(): Promise<Call[]>;

  /** Describe the planned faults that have not been triggered yet. */
  unmet(): Promise<string[]>;

  /** Return a line of text for each call, watch event and fault so far. */
  timeline(): Promise<string>;

  /** Return the timeline as objects. */
  timelineEntries(): Promise<Record<string, any>[]>;

  /**
   * Let one test use a server from `launchEtcd`, `launchCluster` or `connect`. This forgets the calls of earlier
   * tests. The test's end checks and clears its faults, and prints the timeline after a failure. The keys stay.
   */
  use(t?: TestContext): Promise<this>;

  /**
   * Stop a server from `launchEtcd` or `launchCluster`, and return its log. A second call does nothing.
   *
   * If a fault has hit nothing, this stops the server and then rejects. During `use`, the test's end fails instead.
   */
  close(): Promise<string | undefined>;
}

/** A cluster whose members are numbered from 0. The methods of `Etcd` act on all of them. */
export interface Cluster extends Etcd {
  /** Each has its own address, and its own faults. A removed member stays in this list. */
  readonly members: Etcd[];

  @Cluster@
}
