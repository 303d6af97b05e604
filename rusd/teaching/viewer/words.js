// Describes events in words.  No DOM.

import { highestTerm, isCandidate, leaders, nameOf, startsCall } from "./model.js";

/** How much a line matters: the reader chooses up to which level lines are shown. */
export const MAIN = 0;
export const MESSAGES = 1;
export const ALL = 2;

const QUIET_TYPES = new Set(["heartbeat", "heartbeat answer"]);

/**
 * What an event means, as lines for the list of events.
 *
 * `state` is the state before the event.  A line is `{ at, level, who, text, rule?, tone?, event }`; `who` are
 * the names of members, and `tone` is "wrong", "fault" or "leader".
 */
export function describe(state, event) {
  const line = (level, who, text, more) => ({
    at: event.at, level, who, text, rule: event.rule, event, ...more,
  });
  return (sentences[event.kind]?.(state, event, line) ?? []).filter(Boolean);
}

const sentences = {
  member(state, event, line) {
    const old = state.members.get(event.member);
    if (!old) return [line(MAIN, [event.name ?? `member ${event.member}`], "joins the cluster")];
    const who = [old.name];
    const changes = (field) => event[field] !== undefined && event[field] !== old[field];
    const lines = [];
    if (changes("state")) lines.push(line(MAIN, who, stateText(old, event), { tone: event.state === "up" ? undefined : "fault" }));
    if (event.state === "down") return lines;
    if (changes("state") && old.state === "down") return lines; // the rest is what its disk says
    if (changes("role")) lines.push(roleLine(old, event, who, line));
    else if (changes("term")) {
      lines.push(isCandidate(old)
        ? line(MAIN, who, `starts another election, for term ${event.term}`)
        : line(ALL, who, `enters term ${event.term}`));
    }
    if (changes("vote") && event.vote && event.vote !== old.id) {
      lines.push(line(ALL, who, `votes for ${nameOf(state, event.vote)}`));
    }
    if (changes("leader") && event.leader && event.leader !== old.id) {
      lines.push(line(ALL, who, `follows ${nameOf(state, event.leader)}`));
    }
    if (changes("commit") && event.commit > old.commit) {
      const leads = (event.role ?? old.role) === "leader";
      lines.push(line(leads ? MESSAGES : ALL, who, `commits up to entry ${event.commit}`));
    }
    if (changes("durable")) lines.push(line(ALL, who, `has entries up to ${event.durable} on disk`));
    return lines;
  },

  log(state, event, line) {
    const old = state.members.get(event.member);
    if (!old) return [];
    const who = [old.name];
    const deleted = [];
    for (let index = event.from; index <= old.log.last; index++) {
      const before = old.log.at(index);
      const now = event.entries[index - event.from];
      if (before && before[0] !== now?.[0]) deleted.push(before);
    }
    const lines = [];
    if (deleted.length) {
      lines.push(old.state === "down"
        ? line(MAIN, who, `has lost ${entriesText(deleted)}`)
        : line(MAIN, who, `deletes ${entriesText(deleted)}`, { rule: "delete-conflicts" }));
    }
    // After a restart, `base` may be that of a snapshot from before.
    if (event.base > old.log.base && old.state !== "down") {
      lines.push(line(MAIN, who, `replaces its entries up to ${event.base} with a snapshot`, { rule: "snapshot" }));
    }
    const added = event.entries.slice(Math.max(0, old.log.last + 1 - event.from));
    if (added.length) lines.push(line(ALL, who, `adds ${entriesText(added)} to its log`));
    return lines;
  },

  send(state, event, line) {
    const who = [nameOf(state, event.from), nameOf(state, event.to)];
    return [line(levelOf(event), who, messageText(event))];
  },

  drop(state, event, line) {
    const message = state.messages.get(event.id);
    if (!message) return [];
    const who = [nameOf(state, message.from), nameOf(state, message.to)];
    return [line(event.by_user ? MAIN : levelOf(message), who, `lost: ${messageText(message)}`, { tone: "fault" })];
  },

  fault(state, event, line) {
    const fault = event.ended ? state.faults.get(event.id) : event;
    if (!fault) return [];
    const text = fault.text || fault.name;
    return [line(MAIN, [], event.ended ? `ended: ${text}` : text, { tone: event.ended ? undefined : "fault" })];
  },

  call(state, event, line) {
    const begun = state.calls.get(event.id);
    if (!event.outcome && (begun || !startsCall(event))) return []; // this event only reports its log index
    const call = { method: "an earlier call", ...begun, ...event };
    const isNamed = call.client && !/^[\d[]/.test(call.client); // and not only an address
    const who = [isNamed ? call.client : "client", ...(call.member ? [nameOf(state, call.member)] : [])];
    if (!event.outcome) return [line(MESSAGES, who, call.text ?? call.method)];
    const tone = event.outcome === "ok" ? undefined : "fault";
    return [line(MESSAGES, [...who].reverse(), responseText(call), { tone })];
  },

  note(state, event, line) {
    return [line(MAIN, subjectOf(state, event), event.text, { tone: event.level === "wrong" ? "wrong" : "note" })];
  },
};

/** The level at which a message is listed, and also its loss. */
function levelOf({ type, text, routine, notable }) {
  const hasNoNews = !text || (text === type && !type.endsWith("vote"));
  return (QUIET_TYPES.has(type) || hasNoNews || routine) && !notable ? ALL : MESSAGES;
}

/** The names to put before a note's text: that of its member, unless the text already has it. */
export function subjectOf(state, { member, text }) {
  return member && !text.split(/\W+/).includes(nameOf(state, member)) ? [nameOf(state, member)] : [];
}

/** The display name of a message type.  Recordings store a reply's type as, for example, "append answer". */
export function typeText(type) {
  return type.replace(/ answer$/, " reply");
}

/** A message's description, or its type if it has none. */
export function messageText({ text, type }) {
  return text && text !== type ? text : typeText(type);
}

function stateText(old, event) {
  if (event.state === "down") return "stops; only its disk survives";
  if (event.state === "paused") return "is paused";
  if (old.state === "down" && old.term === 0 && event.role) return "starts";
  return old.state === "paused" ? "resumes" : "restarts from its disk";
}

function roleLine(old, event, who, line) {
  const term = event.term ?? old.term;
  switch (event.role) {
    case "leader":
      return line(MAIN, who, `becomes leader of term ${term}`, { tone: "leader" });
    case "candidate":
      return line(MAIN, who, `starts an election for term ${term}`);
    case "pre-candidate":
      return line(MAIN, who, `hears from no leader, and asks whether it could win term ${term + 1}`);
    case "learner":
      return line(MAIN, who, "is a learner: it gets the log, but has no vote");
  }
  if (old.role === "leader") return line(MAIN, who, `steps down in term ${term}`);
  if (event.gives_up) {
    return line(MAIN, who, `gives up term ${term}: it can't get a majority (figure 2 keeps it a candidate)`);
  }
  return line(isCandidate(old) ? MESSAGES : ALL, who, `is a follower in term ${term}`);
}

/** Who leads: one line about the highest term, and one for each earlier term that still has a leader. */
export function leaderLines(state) {
  const ruling = leaders(state);
  const highest = highestTerm(state);
  return [...new Set([highest, ...ruling.map(({ term }) => term)])].map((term) => {
    const names = ruling.filter((member) => member.term === term).map(({ name }) => name);
    const verb = names.length > 1 ? "lead" : "leads";
    if (term < highest) return `${listed(names)} still ${verb} term ${term}`;
    return names.length === 0 ? "no leader" : `${listed(names)} ${verb}`;
  });
}

function responseText(call) {
  const answer = call.answer && call.answer !== call.outcome ? `: ${call.answer}` : "";
  const outcome = { ok: "done", failed: "failed", unknown: "no response, so the outcome is unknown" }[call.outcome];
  return `${call.text ?? call.method}: ${outcome}${answer}`;
}

/** An entry as the lessons write it: `2:x` is an entry of term 2 with the text x. */
export function entryText([term, text]) {
  return `${term}:${text}`;
}

/** Write blank entries with the dot that the logs show, because the page's font makes "·" hard to see. */
export function legible(text) {
  return text.replaceAll(":·", ":•");
}

function entriesText(entries) {
  if (entries.length <= 4) return entries.map(entryText).join(" ");
  return `${entries.length} entries, ${entryText(entries[0])} to ${entryText(entries.at(-1))}`;
}

/**
 * Merge lines about messages with the same text: `b → a` and `b → c` become `b → a, c`.
 *
 * `count` is the number of members: a message to all of them except the sender is shown as going to `all others`.
 */
export function grouped(lines, count = Infinity) {
  const groups = [];
  for (const line of lines) {
    const last = groups.at(-1);
    const [from, to] = line.who;
    const isSame = last?.text === line.text && last.event.kind === line.event.kind && Math.abs(last.at - line.at) < 2;
    if (isSame && to && last.from.length === 1 && last.from[0] === from) last.to.push(to);
    else if (isSame && to && last.to.length === 1 && last.to[0] === to) last.from.push(from);
    else groups.push({ ...line, from: [from], to: [to] });
  }
  const side = (all) => {
    const names = [...new Set(all)].sort(); // the same message may be sent twice
    return names.length >= Math.max(count - 1, 2) ? "all others" : names.join(", ");
  };
  return groups.map(({ from, to, ...line }) => (line.who[1] ? { ...line, who: [side(from), side(to)] } : line));
}

/** "12.3 s", "1:05.0": a time since the start, given in milliseconds. */
export function timeText(ms) {
  const seconds = Math.max(0, ms) / 1000;
  if (seconds < 60) return `${seconds.toFixed(seconds < 10 ? 2 : 1)} s`;
  const rounded = Math.round(seconds * 10) / 10;
  return `${Math.floor(rounded / 60)}:${(rounded % 60).toFixed(1).padStart(4, "0")}`;
}

/** "0.42 ms", "13 ms", "1.2 s": how long something took. */
export function durationText(ms) {
  if (ms < 10) return `${ms.toFixed(ms < 1 ? 2 : 1)} ms`;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  return `${(ms / 1000).toFixed(1)} s`;
}

/** A key or a value, shortened as in the lab's events. */
export function shorten(text, limit = 24) {
  const characters = [...text];
  return characters.length > limit ? `${characters.slice(0, limit - 1).join("")}…` : text;
}

export function listed(names) {
  return names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`;
}
