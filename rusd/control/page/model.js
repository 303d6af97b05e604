// The timeline's entries (see rows.py), their clients, and who made each change.

import { contains } from "./bytes.js";

const MAX_ENTRIES = 20_000;
const MAX_LANES_PER_LIBRARY = 6;
const HUES = [250, 150, 310, 85, 200, 280, 120]; // red is for errors
const LEASE_USES = ["Lease/LeaseGrant", "Lease/LeaseKeepAlive", "Lock/Lock", "Election/Campaign"];

export const writesKey = (entry, key) => entry.writes?.some((range) => contains(range, key));

/** Return the single keys that an entry is known to have written, so they have existed. */
export const writtenKeys = ({ revision, unsure, writes = [], queues = [] }) =>
  revision && !unsure ? [...writes.filter(([, end]) => !end).map(([key]) => key), ...queues] : [];

const idOf = ({ kind, client, peer, connection, agent }) =>
  ({ action: "test", lease: "etcd", effect: peer ? null : "etcd" })[kind] ?? (client ? `=${client}` : `${connection} ${agent ?? ""}`);

/** A named client, a connection, the test, or etcd itself. */
class Client {
  entries = 0;
  first = Infinity;
  last = 0;
  program = "";
  hasSiblings = false; // whether its program has other connections

  constructor(id, { client, peer, connection, agent }) {
    this.isBuiltIn = id === "test" || id === "etcd";
    Object.assign(this, { id, connection, peer: peer ?? "", agent: agent ?? "", name: this.isBuiltIn ? `(${id})` : client });
    [, this.host, this.port = ""] = /^(.*?)(:\d+)?$/s.exec(this.peer);
  }

  /** The best guess at the program that this connection belongs to. */
  get owner() {
    const host = ["127.0.0.1", "[::1]", ""].includes(this.host) ? "" : ` ${this.host}`;
    return this.program || (this.agent.split(/[ /]/)[0] || "client") + host;
  }

  get label() {
    return this.name || (!this.hasSiblings && this.program) || `${this.owner} ${this.port}`;
  }

  get isShort() {
    return this.entries < 4 || this.last - this.first < 1;
  }
}

export class Model {
  entries = []; // sorted by number
  lanes = [];
  summary = { now: 0, last: 0, faults: [], members: [] };
  version = 0; // increases when the entries or the lanes change
  lost = 0;
  hasLostEffects = false;
  isProxied = false;
  connections = 0; // how many have been seen
  #byId = new Map();
  #clients = new Map();
  #causes = new Map(); // the entries for each revision, lock key and lease, and those with an unknown outcome
  #programs = {};

  add(entries, summary) {
    if (summary.now >= this.summary.now) this.summary = summary; // responses can overtake each other
    if (entries.length === 0) return;
    for (const entry of entries) {
      const [known, who] = [this.#byId.get(entry.id), this.#register(entry)];
      this.isProxied ||= Boolean(entry.proxied);
      if (known) this.#remove(known); // a call has finished, or has continued after a hold
      this.#byId.set(entry.id, Object.assign(entry, { who }));
      for (const name of this.#namesOf(entry)) this.#causes.set(name, (this.#causes.get(name) ?? new Set()).add(entry));
    }
    this.#sort();
  }

  /** Note that the entries with after < number <= until are gone. */
  addGap(after, until) {
    this.lost += until - after;
    this.#byId.set(-until, { kind: "gap", id: -until, number: until, count: until - after });
    this.#sort();
  }

  setPrograms(programs) {
    this.#programs = programs;
    for (const client of this.#clients.values()) client.program ||= programs[client.connection] ?? "";
    this.#assignLanes();
  }

  find(id) {
    return this.#byId.get(id);
  }

  pendingNumbers() {
    return this.entries.filter((entry) => entry.pending && entry.number > this.summary.dropped).map((entry) => entry.number);
  }

  /** Return the client of an entry or a watch. */
  clientOf(fields) {
    const id = idOf(fields);
    return this.#clients.get(id) ?? Object.assign(new Client(id, fields), { program: this.#programs[fields.connection] ?? "" });
  }

  /** Return whether an entry is an error, a fault, or the effect of a fault. */
  isTrouble(entry) {
    const isRevocation = (other) => other.method === "Lease/LeaseRevoke" && !other.error;
    if (entry.kind === "lease") return ![...this.#causes.get(`lease ${entry.leases[0]}`)].some(isRevocation);
    return Boolean(entry.error || entry.faults || entry.isFault || entry.kind === "effect");
  }

  /** Return the client that last renewed a lease, or that was granted it. */
  holderOf(lease) {
    if (lease.client) return this.clientOf({ client: lease.client });
    return this.#about(`lease ${lease.id}`).findLast((entry) => LEASE_USES.includes(entry.method))?.who;
  }

  /** Return the entry that made a change to a key, or else a write with an unknown outcome that may have made it. */
  causeOf(key, change) {
    const mayWrite = (entry) =>
      (change.version || entry.method !== "KV/Put") && entry.mayWrite.some((range) => contains(range, key));
    return this.#knownCause(key, change) ?? this.#onlySuspect(this.#about("unknown").filter(mayWrite), change.revision);
  }

  /** Return the last of the `calls` that were made before `revision` was seen, unless several clients made them. */
  #onlySuspect(calls, revision) {
    if (calls.length === 0 || !revision) return undefined;
    const seen = this.entries.find((entry) => entry.revision >= revision && !entry.queues)?.number ?? Infinity;
    const earlier = calls.filter((entry) => entry.number < seen);
    return new Set(earlier.map((entry) => entry.who.lane)).size === 1 ? earlier.at(-1) : undefined;
  }

  #knownCause(key, { revision, version, lease }) {
    const writes = this.#about(revision).filter((entry) => writesKey(entry, key));
    const write = writes.findLast((entry) => !entry.unsure); // revisions repeat after a backup is restored
    if (write) return write;
    if (version) return this.#about(`queue ${key}`).find((entry) => entry.pending || !(entry.revision < revision)) ?? writes[0];
    const ends = this.#about(`lease ${lease}`).filter((entry) => entry.revision >= revision);
    // An unlock succeeds even if the lease's end has already deleted the key.
    if (writes[0] && !ends.some((entry) => entry.kind === "lease" && entry.number < writes[0].number)) return writes[0];
    const revocation = ends.find((entry) => entry.method === "Lease/LeaseRevoke" && entry.revision === revision);
    const end = ends.find((entry) => entry.kind === "lease" && (entry.revision === revision || this.isProxied));
    if (revocation || end?.revision === revision) return revocation ?? end;
    // The proxy notices an expiry only later.
    const waiter = this.#onlySuspect(this.#about(`queue ${key}`).filter((entry) => entry.leftQueue || this.isProxied), revision);
    return waiter?.leftQueue ? waiter : end;
  }

  #about(name) {
    return [...(this.#causes.get(name) ?? [])].sort((a, b) => a.number - b.number);
  }

  #namesOf({ writes, mayWrite, revisions = [], queues = [], leases = [] }) {
    const own = writes ? revisions : mayWrite ? ["unknown"] : [];
    return [...own, ...queues.map((key) => `queue ${key}`), ...leases.map((id) => `lease ${id}`)];
  }

  #register(entry) {
    const client = this.clientOf(entry);
    if (client.entries++ === 0 && !client.name) this.connections++;
    this.#clients.set(client.id, client);
    return Object.assign(client, { first: Math.min(client.first, entry.time), last: Math.max(client.last, entry.time) });
  }

  #remove(entry) {
    this.#byId.delete(entry.id);
    for (const name of this.#namesOf(entry)) {
      if (this.#causes.get(name)?.delete(entry) && this.#causes.get(name).size === 0) this.#causes.delete(name);
    }
    if (entry.who && --entry.who.entries === 0) this.#clients.delete(entry.who.id);
  }

  #sort() {
    this.entries = [...this.#byId.values()].sort((a, b) => a.number - b.number);
    for (const entry of this.entries.splice(0, this.entries.length - MAX_ENTRIES)) {
      this.#remove(entry);
      if (entry.who) this.lost++;
    }
    this.#assignLanes();
  }

  /** Give each named client and each program a lane.  Of many other connections, the short ones share a lane. */
  #assignLanes() {
    const clients = [...this.#clients.values()].sort((a, b) => a.isBuiltIn - b.isBuiltIn || a.first - b.first);
    this.lanes = [];
    for (const [owner, all] of Map.groupBy(clients, (client) => (client.name ? client.id : client.owner))) {
      for (const client of all) client.hasSiblings = all.length > 1;
      const isShared = (client) => !client.name && (client.program || (all.length > MAX_LANES_PER_LIBRARY && client.isShort));
      for (const client of all.filter((each) => !isShared(each))) this.#addLane(client.id, client.label, [client]);
      const shared = all.filter(isShared);
      if (shared.length) this.#addLane(`*${owner}`, shared.length > 1 ? `${owner} ×${shared.length}` : shared[0].label, shared);
    }
    this.version++;
  }

  #addLane(id, label, clients) {
    const lane = { id, label, clients };
    lane.colour = `oklch(0.62 ${clients[0].isBuiltIn ? 0 : 0.14} ${HUES[this.lanes.length % HUES.length]})`;
    for (const client of clients) client.lane = lane;
    this.lanes.push(lane);
  }
}
