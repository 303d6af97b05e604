// The log of one member.  No DOM.

/** A log keeps this many of its newest entries.  Older ones can't be seen on the page anyway. */
export const KEPT_ENTRIES = 1000;

/**
 * An immutable part of a log: `replaceFrom` returns a new one.
 *
 * Appending is cheap although earlier logs are kept for rewinding.  They share one array.  Each log sees only
 * its own part, and only the newest log may append to the array.
 */
export class Log {
  /** Entries are `[term, text, kind?]`.  The first one has the index `first`; a snapshot covers all up to `base`. */
  constructor(base = 0, first = 1, shared = [], start = 0, end = shared.length) {
    this.base = base;
    this.first = first;
    this.last = first + end - start - 1; // the index of the last entry
    this._shared = shared;
    this._start = start;
    this._end = end;
  }

  /** The entry at an index, or undefined if the log does not have it (any more). */
  at(index) {
    return index >= this.first && index <= this.last ? this._shared[this._start + index - this.first] : undefined;
  }

  get entries() {
    return this._shared.slice(this._start, this._end);
  }

  /** The log that has exactly `entries` from the index `from` on.  `base` is the end of its snapshot. */
  replaceFrom(from, entries, base = this.base) {
    let { first, _shared: shared, _start: start, _end: end } = this;
    if (from < first || from > this.last + 1) [first, shared, start, end] = [from, [], 0, 0]; // a gap
    else end = start + from - first;
    const surplus = end - start + entries.length - KEPT_ENTRIES;
    if (end !== shared.length || start > 2 * KEPT_ENTRIES) {
      [shared, start, end] = [shared.slice(start, end), 0, end - start];
    }
    for (const entry of entries) shared.push(entry);
    end += entries.length;
    const dropped = Math.min(end - start, Math.max(surplus, base + 1 - first, 0));
    return new Log(base, Math.max(first + dropped, base + 1), shared, start + dropped, end);
  }
}
