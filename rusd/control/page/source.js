// The two sources of the page's data.  Both fill a Model, and respond to the queries of routes.py.

import { writesKey } from "./model.js";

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
  missing = []; // the ranges [after, until] of entries that are still to be fetched, oldest first
  #last = null;
  #lastEffect = 0;
  #results = new Map(); // the latest ones, for when the server has stopped

  constructor(model, token, onChange) {
    Object.assign(this, { model, token, onChange });
  }

  /** Send a command to the control API, and return its result. */
  async post(path, body, signal) {
    const headers = { Authorization: `Bearer ${this.token}` };
    const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(body), signal });
    const { result, error } = await response.json();
    if (!response.ok) throw Object.assign(new Error(error), { status: response.status });
    return result;
  }

  async query(name, body = {}) {
    const id = JSON.stringify([name, { ...body, written: null, hints: null }]);
    if (this.hasStopped) return this.#recall(id, name, body);
    const result = await this.post(`page/${name}`, body, AbortSignal.timeout(TIMEOUT_MS));
    this.#results.delete(id);
    if (name !== "entries") this.#results.set(id, result);
    if (this.#results.size > KEPT_RESULTS) this.#results.delete(this.#results.keys().next().value);
    return result;
  }

  /** Respond without the server.  The entries still show who wrote a key. */
  #recall(id, name, { key }) {
    const result = this.#results.get(id);
    if (result || name !== "history") throw Object.assign(new Error("the server has stopped"), { result });
    const writes = this.model.entries.filter((entry) => entry.revisions && writesKey(entry, key));
    return { writes: writes.slice(-50).map((entry) => entry.id).reverse() };
  }

  /** Poll until the server stops. */
  async run() {
    this.hasStopped = false;
    for (let failures = 0; !this.hasStopped;) {
      let pause = POLL_MS;
      try {
        pause = await this.#poll();
        [this.problem, failures] = ["", 0];
      } catch (error) {
        if (error.name === "TimeoutError") this.problem = "The server is not responding.";
        else if (error.status === 401 && this.#last === null)
          this.#stop("The token is missing or wrong. Open the whole URL, including #token=….");
        else if (++failures === ATTEMPTS) this.#stop("The server has stopped. The page keeps what it has received.");
      }
      this.onChange();
      await sleep(pause);
    }
  }

  #stop(problem) {
    [this.problem, this.hasStopped] = [problem, true];
    for (const range of this.missing.splice(0)) this.model.addGap(...range);
  }

  /** Fetch the newest entries, and older ones if the server has time.  Return how long to pause. */
  async #poll() {
    const [began, isFirst] = [performance.now(), this.#last === null];
    const request = { after: this.#last ?? 0, pending: this.model.pendingNumbers(), is_behind: this.missing.length > 0 };
    const batch = await this.query("entries", { ...request, effects_after: this.#lastEffect });
    if (batch.summary.now < this.model.summary.now) throw new Error("another server has this address now");
    const after = this.#last ?? batch.summary.cleared;
    const arrived = isFirst ? 0 : batch.summary.last - after;
    this.#last = batch.summary.last;
    this.#add(batch, after, this.#last);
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
  missing = [];

  constructor(model, saved) {
    this.saved = saved;
    this.problem = saved.problem && `Keys and leases may be missing, because ${saved.problem}.`;
    saved.keys.sort((a, b) => (a.key < b.key ? -1 : 1));
    const until = saved.lostUntil ?? saved.summary.dropped;
    if (saved.lost) model.addGap(until - saved.lost, until);
    model.add([...saved.entries, ...saved.effects], saved.summary);
  }

  async query(name, { key, prefix, start, revision } = {}) {
    if (name === "keys") return this.#listing(prefix, start, revision || Infinity);
    const found = name === "history" ? this.saved.keys.find((each) => each.key === key) : this.saved[name];
    if (!found) throw new Error("this is not in the saved file");
    return found;
  }

  #listing(prefix, start, revision) {
    const listing = { items: [], deleted: [], isPartial: !this.saved.hasAllKeys };
    for (const { key, changes, end } of this.saved.keys.filter((each) => each.key.startsWith(prefix) && each.key >= start)) {
      if (listing.items.length + listing.deleted.length === KEYS_PER_PAGE) return { ...listing, next: key };
      const change = changes.find((each) => each.revision <= revision);
      if (change) listing[change.version ? "items" : "deleted"].push({ key, ...change });
      else if (end && revision < Infinity) listing.isPartial = true;
    }
    return listing;
  }
}
