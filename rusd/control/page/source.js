// The two sources of the page's data.  Both fill a Model, and respond to the queries of routes.py.

import { folderOf, inDecimal } from "./bytes.js";
import { writtenKeys } from "./model.js";

const POLL_MS = 400;
const BUSY_POLL_MS = 1000; // fewer, larger updates take less time from a busy server
const BUSY_ENTRIES = 100;
const TIMEOUT_MS = 15_000;
const KEPT_RESULTS = 200;
const KEYS_PER_PAGE = 50;
const ATTEMPTS = 3; // few, because another server may get the port

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export class LiveSource {
  isLive = true;
  problem = "";
  hasStopped = false;
  isRefused = false; // the token is wrong, so there is nothing to show
  missing = []; // the ranges [after, until] of entries that are still to be fetched, oldest first
  #last = null;
  #lastEffect = 0;
  #results = new Map(); // the latest ones, for when the server has stopped

  constructor(model, token, onChange) {
    Object.assign(this, { model, token, onChange });
  }

  get hasConnected() {
    return this.#last !== null;
  }

  async #fetch(path, options) {
    const headers = { Authorization: `Bearer ${this.token}`.replace(/[^ -\xff]/gu, "?") }; // or fetch() would throw
    const response = await fetch(path, { headers, ...options });
    if (!response.ok) throw Object.assign(new Error((await response.json()).error), { status: response.status });
    return response;
  }

  /** Send a command to the control API, and return its result. */
  async post(path, body, signal) {
    const response = await this.#fetch(path, { method: "POST", body: JSON.stringify(body), signal });
    return (await response.json()).result;
  }

  /** Return the page with its data, as a Blob. */
  async savedPage(values) {
    return (await this.#fetch(`timeline.html?values=${values}`)).blob();
  }

  async query(name, body = {}) {
    const id = JSON.stringify([name, { ...body, written: null, hints: null }]);
    if (this.hasStopped) throw Object.assign(new Error("the server has stopped"), { result: this.#results.get(id) });
    const result = await this.post(`page/${name}`, body, AbortSignal.timeout(TIMEOUT_MS));
    this.#results.delete(id);
    if (name !== "entries") this.#results.set(id, result);
    if (this.#results.size > KEPT_RESULTS) this.#results.delete(this.#results.keys().next().value);
    return result;
  }

  /** Poll until the server stops. */
  async run() {
    this.hasStopped = false;
    for (let failures = 0; ;) {
      let pause = POLL_MS;
      try {
        pause = await this.#poll();
        [this.problem, failures] = ["", 0];
      } catch (error) {
        this.isRefused = error.status === 401 && !this.hasConnected;
        if (error.name === "TimeoutError") this.problem = "The server is not responding.";
        else if (this.isRefused) this.#stop("The token is missing or wrong. Open the whole URL, including #token=….");
        else if (++failures === ATTEMPTS)
          this.#stop("The server has stopped. The page keeps what it has received, but can no longer be saved.");
      }
      this.onChange();
      if (this.hasStopped) return;
      await sleep(pause);
    }
  }

  #stop(problem) {
    [this.problem, this.hasStopped] = [problem, true];
    for (const range of this.missing.splice(0)) this.model.addGap(...range);
  }

  /** Fetch the newest entries, and older ones if the server has time.  Return how long to pause. */
  async #poll() {
    const [began, isFirst, { now }] = [performance.now(), !this.hasConnected, this.model.summary];
    const request = { after: this.#last ?? 0, pending: this.model.pendingNumbers(), is_behind: this.missing.length > 0 };
    const batch = await this.query("entries", { ...request, effects_after: this.#lastEffect });
    if (batch.summary.now < now) throw new Error("another server has this address now");
    const after = this.#last ?? batch.summary.cleared;
    const arrived = isFirst ? 0 : batch.summary.last - after;
    this.#last = batch.summary.last;
    this.#add(batch, after, this.#last);
    this.model.hasLostEffects ||= batch.summary.droppedEffects > this.#lastEffect;
    this.#lastEffect = batch.effects.at(-1)?.index ?? this.#lastEffect;
    const pause = arrived > BUSY_ENTRIES ? BUSY_POLL_MS : POLL_MS;
    if (this.missing.length === 0 || (batch.from > after && !isFirst)) return pause;
    if (isFirst) return 0;
    const [older, until] = this.missing.at(-1);
    const rest = await this.query("entries", { after: older, until });
    this.missing.pop();
    this.#add(rest, older, until);
    return arrived > BUSY_ENTRIES / 5 ? pause : Math.min(performance.now() - began, POLL_MS);
  }

  #add({ summary, entries, effects, from }, after, until) {
    const gone = Math.max(summary.dropped, summary.cleared);
    const end = Math.min(Math.max(from, gone), until);
    if (end > after) this.missing.push([after, end]);
    while (this.missing[0]?.[1] <= gone) this.model.addGap(...this.missing.shift());
    this.model.add([...entries, ...effects], summary);
  }
}

export class SavedSource {
  isLive = false;
  hasConnected = true;
  missing = [];
  #written;

  constructor(model, saved) {
    this.saved = saved;
    this.#written = new Set(saved.entries.flatMap(writtenKeys));
    this.problem = saved.problem && `Keys and leases may be missing, because ${saved.problem}.`;
    saved.keys.sort((a, b) => (a.key < b.key ? -1 : 1));
    const until = saved.lostUntil ?? saved.summary.dropped;
    if (saved.lost) model.addGap(until - saved.lost, until);
    model.hasLostEffects = saved.summary.droppedEffects > 0;
    model.add([...saved.entries, ...saved.effects], saved.summary);
  }

  async query(name, { key, prefix, start, revision } = {}) {
    if (name === "keys") return this.#listing(prefix, start, revision || Infinity);
    const found = name === "history" ? this.saved.keys.find((each) => each.key === key) : this.saved[name];
    if (!found) throw new Error("this is not in the saved file");
    return found;
  }

  #listing(prefix, start, revision) {
    const { existing, deleted, isPartial } = this.#keysAt(prefix, revision);
    const rest = existing.filter((item) => item.key >= start);
    const items = rest.slice(0, KEYS_PER_PAGE);
    if (revision < Infinity) for (const item of items) item.ahead = this.#countAhead(item, revision);
    return { items, next: rest[KEYS_PER_PAGE]?.key, deleted, isPartial };
  }

  #keysAt(prefix, revision) {
    const found = { existing: [], deleted: [], isPartial: !this.saved.hasAllKeys };
    for (const { key, changes, end, ahead } of this.saved.keys.filter((each) => each.key.startsWith(prefix))) {
      const change = changes.find((each) => each.revision <= revision);
      if (change) found[change.version ? "existing" : "deleted"].push({ key, ahead, ...change });
      else if (end && revision < Infinity) found.isPartial = true;
      else if (end && this.#written.has(key)) found.deleted.push({ key }); // its deletion was compacted
    }
    return found;
  }

  /** The same as Queues in keys.py, for a past revision. */
  #countAhead({ key, lease, created }, revision) {
    if (!lease || !folderOf(key) || ![lease, inDecimal(lease)].includes(key.slice(folderOf(key).length))) return null;
    const { existing, isPartial } = this.#keysAt(folderOf(key), revision);
    return isPartial ? null : existing.filter((other) => other.created < created).length;
  }
}
