// All events since the start, as far as memory allows, and the state at any time.
//
// The events are divided into chapters.  Each one starts with a copy of the state (a checkpoint), so finding the
// state at any time takes at most one chapter's events.  When there are too many events, the oldest chapters drop
// theirs and keep only the checkpoint: rewinding that far shows a state every second or so instead of every step.
// When there are too many checkpoints, every other one of the oldest is dropped too.

import { apply, copyState, leaders, newState, startsCall } from "./model.js";
import { ALL, MAIN, describe } from "./words.js";

const CHAPTER_EVENTS = 1000;

export class History {
  /**
   * `recording` is the header of a recording: its members, rules, title and source.  The limits are for a live
   * lab, which has no end.
   */
  constructor(recording, { maxEvents = 150_000, maxChapters = 400, maxLines = 6000 } = {}) {
    this.recording = recording;
    this.maxEvents = maxEvents;
    this.maxChapters = maxChapters;
    this.maxLines = maxLines;
    this.head = newState(recording.members); // the state after all events
    this.chapters = [{ checkpoint: copyState(this.head), start: 0, events: [] }];
    this.eventCount = 0;
    this.end = 0; // the latest time that is known, in ms
    this.lines = [[], [], []]; // the lines of the event list, by level
    this.reigns = []; // { member, name, term, from, to }, with `to` undefined while it lasts
    this.faults = []; // { id, text, from, to }
    this.violations = []; // the notes that report violations
    this.calls = []; // the latest client calls, merged with their responses
    this.isPartial = false; // whether some lines or calls are missing
    this.rate = new Rates();
    this._sent = new Map(); // messages in flight, to record when they arrive
    this._called = new Map();
    this._lastLine = 0;
    this._commit = 0; // the highest commit index so far
  }

  get start() {
    return this.chapters[0].start;
  }

  /**
   * Add events, which must be in chronological order.  `areNew` is false for events that only describe the
   * state that a page finds when it connects.
   */
  append(events, areNew = true) {
    if (this.eventCount === 0 && events.length > 0) this.chapters[0].start = events[0].at;
    for (const event of events) {
      event.at = Math.max(event.at, this.end); // the lab may have merged events from several moments
      this.end = event.at;
      let chapter = this.chapters.at(-1);
      if (chapter.events.length >= CHAPTER_EVENTS) {
        chapter = { checkpoint: copyState(this.head), start: event.at, events: [] };
        this.chapters.push(chapter);
      }
      if (areNew && !event.restated) {
        for (const line of describe(this.head, event)) this.lines[line.level].push({ ...line, number: ++this._lastLine });
      }
      chapter.events.push(event);
      this.eventCount += 1;
      apply(this.head, event);
      if (areNew || event.kind !== "note" || !this.violations.some(({ text }) => text === event.text)) this._note(event);
    }
    this._forget();
  }

  /** Record what the timeline, the charts and the message animation need to know about the whole run. */
  _note(event) {
    switch (event.kind) {
      case "send":
        this._sent.set(event.id, event);
        break;
      case "arrive":
      case "drop": {
        const message = this._sent.get(event.id);
        if (message) Object.assign(message, { end: event.at, lost: event.kind === "drop" });
        this._sent.delete(event.id);
        break;
      }
      case "member":
        if (event.commit > this._commit) {
          if (this._commit > 0) this.rate.addCommitted(event.at, event.commit - this._commit);
          this._commit = event.commit;
        }
        if (event.role !== undefined || event.state !== undefined || event.term !== undefined) this._noteReigns(event.at);
        break;
      case "fault": {
        const known = event.ended && this.faults.findLast((fault) => fault.id === event.id);
        if (known) known.to = event.at;
        else if (!event.ended) this.faults.push({ ...event, from: event.at, to: undefined });
        break;
      }
      case "note":
        if (event.level === "wrong") this.violations.push(event);
        break;
      case "call":
        this._noteCall(event);
        break;
      case "reset":
        this._sent.clear();
        this._called.clear();
        for (const fault of this.faults) fault.to ??= event.at;
        break;
    }
  }

  _noteReigns(at) {
    const ruling = leaders(this.head);
    const open = this.reigns.filter((reign) => reign.to === undefined);
    for (const reign of open) {
      if (!ruling.some((member) => member.id === reign.member && member.term === reign.term)) reign.to = at;
    }
    for (const { id, name, term } of ruling) {
      if (!open.some((reign) => reign.member === id && reign.term === term)) {
        this.reigns.push({ member: id, name, term, from: at, to: undefined });
      }
    }
  }

  _noteCall(event) {
    let call = this._called.get(event.id);
    if (!call && !startsCall(event)) call = this.calls.findLast(({ id }) => id === event.id);
    if (!call) {
      if (!startsCall(event)) return;
      call = { ...event, from: event.at };
      this._called.set(event.id, call);
      this.calls.push(call);
    }
    Object.assign(call, event, { at: call.from });
    if (event.outcome) {
      call.to = event.at;
      this._called.delete(event.id);
      this.rate.add(call);
    }
  }

  _forget() {
    let oldest = 0;
    while (this.eventCount > this.maxEvents && oldest < this.chapters.length - 1) {
      this.eventCount -= this.chapters[oldest].events.length;
      this.chapters[oldest].events = [];
      oldest += 1;
    }
    if (this.chapters.length > this.maxChapters) {
      const half = this.maxChapters >> 1;
      this.chapters = this.chapters.filter((chapter, at) => at >= half || at % 2 === 0 || chapter.events.length);
      if (this.chapters.length > this.maxChapters) this.chapters.splice(0, this.maxChapters >> 2);
    }
    const lists = [...this.lines, this.reigns, this.faults, this.violations, this.calls];
    for (const list of lists.filter(({ length }) => length > 1.25 * this.maxLines)) {
      list.splice(0, list.length - this.maxLines);
      this.isPartial = true;
    }
    for (const pending of [this._sent, this._called]) {
      for (const id of pending.keys()) {
        if (pending.size <= this.maxLines) break;
        pending.delete(id);
      }
    }
  }

  /** The number of the chapter that contains a time. */
  _chapterAt(time) {
    let low = 0;
    let high = this.chapters.length - 1;
    while (low < high) {
      const middle = (low + high + 1) >> 1;
      if (this.chapters[middle].start <= time) low = middle;
      else high = middle - 1;
    }
    return low;
  }

  /** A cursor at a time.  All events up to and including that time have happened. */
  cursorAt(time) {
    const chapter = this.chapters[this._chapterAt(time)];
    const cursor = new Cursor(this, chapter);
    cursor.advance(time);
    return cursor;
  }

  /** The events between two times, both inclusive, except those that were dropped. */
  between(from, to) {
    return this.chapters
      .filter((chapter) => chapter.start <= to && chapter.events.at(-1)?.at >= from)
      .flatMap((chapter) => chapter.events.filter((event) => event.at >= from && event.at <= to));
  }

  /** Whether no chapter since `time` has dropped its events. */
  hasEventsFrom(time) {
    return this.chapters[this._chapterAt(time)].events.length > 0;
  }

  /** The time of the next visible event after `time`, or undefined. */
  nextStep(time) {
    for (let at = this._chapterAt(time); at < this.chapters.length; at++) {
      const event = this.chapters[at].events.find((each) => each.at > time && isStep(each));
      if (event) return event.at;
    }
    return undefined;
  }

  /** The time of the last visible event before `time`, or undefined. */
  previousStep(time) {
    for (let at = this._chapterAt(time); at >= 0; at--) {
      const event = this.chapters[at].events.findLast((each) => each.at < time && isStep(each));
      if (event) return event.at;
    }
    return undefined;
  }

  /** The last `count` lines up to `time` whose level is at most `level`, oldest first. */
  linesAt(time, level = MAIN, count = 100) {
    const found = [];
    for (let each = MAIN; each <= Math.min(level, ALL); each++) {
      const lines = this.lines[each];
      const end = firstAfter(lines, time);
      found.push(...lines.slice(Math.max(0, end - count), end));
    }
    if (level > MAIN) found.sort((one, other) => one.number - other.number);
    return found.slice(-count);
  }
}

/** The number of the first line later than `time`. */
function firstAfter(lines, time) {
  let low = 0;
  let high = lines.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (lines[middle].at <= time) low = middle + 1;
    else high = middle;
  }
  return low;
}

function isStep(event) {
  return !["call", "response"].includes(event.kind) && !(event.kind === "member" && event.role === undefined && event.commit === undefined);
}

/** A state that moves forward through the events. */
export class Cursor {
  constructor(history, chapter) {
    this._history = history;
    this._chapter = chapter;
    this._position = 0;
    this.state = copyState(chapter.checkpoint);
  }

  /** Apply the events up to and including `time`, and call `onEvent` before each of them. */
  advance(time, onEvent = () => {}) {
    for (;;) {
      const { events } = this._chapter;
      while (this._position < events.length && events[this._position].at <= time) {
        onEvent(events[this._position], this.state);
        apply(this.state, events[this._position]);
        this._position += 1;
      }
      const next = this._history.chapters[this._history.chapters.indexOf(this._chapter) + 1];
      if (this._position < events.length || !next || next.start > time) break;
      this._chapter = next;
      this._position = 0;
      if (events.length === 0) this.state = copyState(next.checkpoint); // the events in between were dropped
    }
    this.state.time = time;
  }
}

/**
 * How many entries were committed and how many calls were answered in each second, and how long calls took.
 * Bounded like everything else.
 */
export class Rates {
  constructor(maxSeconds = 3600, maxSamples = 200) {
    this.maxSeconds = maxSeconds;
    this.maxSamples = maxSamples;
    this.seconds = new Map(); // second → { committed, ok, failed, unknown, times }
  }

  _at(time) {
    const second = Math.floor(time / 1000);
    let bucket = this.seconds.get(second);
    if (!bucket) {
      this.seconds.set(second, (bucket = { committed: 0, ok: 0, failed: 0, unknown: 0, times: [] }));
      if (this.seconds.size > this.maxSeconds) this.seconds.delete(this.seconds.keys().next().value);
    }
    return bucket;
  }

  addCommitted(time, count) {
    this._at(time).committed += count;
  }

  add({ from, to, outcome }) {
    const bucket = this._at(to);
    bucket[outcome] += 1;
    if (outcome !== "ok") return;
    // Reservoir sampling: each of the n times so far is kept with the same probability.
    const { times } = bucket;
    if (times.length < this.maxSamples) times.push(to - from);
    else {
      const place = Math.floor(Math.random() * bucket.ok);
      if (place < this.maxSamples) times[place] = to - from;
    }
  }
}
