// The state of the cluster at one moment, and how events change it.
//
// Members and logs are replaced, never modified, so a copy of the state is cheap: it shares them.  This is
// what makes rewinding possible (see history.js).  Nothing here touches the page.

import { Log } from "./log.js";

export const MAX_PENDING = 500; // messages and calls without an end, because a lab may leave out events

/** The state before the first event.  `members` are those of the recording's header. */
export function newState(members = []) {
  const state = {
    time: 0,
    members: new Map(), // id → member
    messages: new Map(), // id → the "send" event of each message in flight
    cut: new Set(), // "1>2" for each link that is cut
    faults: new Map(), // id → the event that started it
    calls: new Map(), // id → each client request that has no response yet
    caption: null, // the latest note that explains something
    violation: null, // the first note that reports one
  };
  for (const member of members) addMember(state, member.id, member);
  return state;
}

export function copyState(state) {
  return {
    ...state,
    members: new Map(state.members),
    messages: new Map(state.messages),
    cut: new Set(state.cut),
    faults: new Map(state.faults),
    calls: new Map(state.calls),
  };
}

function addMember(state, id, { name, client_url }) {
  const member = {
    id,
    name: name ?? `member${id}`,
    client_url,
    state: "up",
    role: "follower",
    term: 0,
    vote: 0,
    leader: 0,
    commit: 0,
    applied: 0,
    durable: 0,
    timeout: null, // { from, length }: the running election timeout
    votes: null, // of a candidate: id → whether this member voted for it
    progress: {}, // of a leader: id → [nextIndex, matchIndex]
    log: new Log(),
  };
  state.members.set(id, member);
  return member;
}

/** Apply one event to `state`. */
export function apply(state, event) {
  state.time = Math.max(state.time, event.at);
  changes[event.kind]?.(state, event);
}

const changes = {
  member(state, event) {
    const old = state.members.get(event.member) ?? addMember(state, event.member, event);
    const { at, kind, member: id, rule, timeout, gives_up, restated, ...changed } = event;
    const member = { ...old, ...changed };
    if (changed.state === "down") Object.assign(member, { role: "follower", leader: 0, progress: {} });
    if (timeout !== undefined) member.timeout = timeout ? { from: at, length: timeout } : null;
    if (member.state === "down" || member.role === "leader") member.timeout = null;
    if (!isCandidate(member)) member.votes = null;
    else if (old.role !== member.role || old.term !== member.term) member.votes = { [id]: true };
    state.members.set(id, member);
  },

  log(state, event) {
    const member = state.members.get(event.member) ?? addMember(state, event.member, event);
    const log = member.log.replaceFrom(event.from, event.entries, event.base);
    state.members.set(event.member, { ...member, log });
  },

  send(state, event) {
    state.messages.set(event.id, event);
    limit(state.messages);
  },

  arrive(state, event) {
    const message = state.messages.get(event.id);
    state.messages.delete(event.id);
    if (message?.type !== "vote" && message?.type !== "pre-vote") return;
    const candidate = state.members.get(message.to);
    if (!candidate?.votes || (message.type === "vote") !== (candidate.role === "candidate")) return;
    if (message.term < candidate.term + (message.type === "pre-vote" && !message.refused ? 1 : 0)) return; // a late one
    const votes = { ...candidate.votes, [message.from]: !message.refused };
    state.members.set(message.to, { ...candidate, votes });
  },

  drop(state, event) {
    state.messages.delete(event.id);
  },

  links(state, event) {
    state.cut = new Set(event.cut.map(([from, to]) => `${from}>${to}`));
  },

  fault(state, event) {
    if (event.ended) state.faults.delete(event.id);
    else state.faults.set(event.id, event);
  },

  call(state, event) {
    if (event.outcome) state.calls.delete(event.id);
    else if (startsCall(event) || state.calls.has(event.id)) state.calls.set(event.id, { ...state.calls.get(event.id), ...event });
    limit(state.calls);
  },

  note(state, event) {
    if (event.level === "wrong") state.violation ??= event;
    if (event.blames || (event.level !== "wrong" && event.level !== "aside")) state.caption = event;
  },

  // A lesson jumps, or the page has lost the connection to the lab.  What follows describes the whole state again.
  reset(state, { members }) {
    if (members) Object.assign(state, { members: newState(members).members, violation: null });
    state.messages.clear();
    state.cut.clear();
    state.faults.clear();
    state.calls.clear();
  },
};

/** Delete the oldest entry of a map that has become too large. */
function limit(map) {
  if (map.size > MAX_PENDING) map.delete(map.keys().next().value);
}

// -- queries on a state ----------------------------------------------------------------------------

/** Whether a "call" event is the first one of its call.  The call's entry may be reported after its outcome. */
export function startsCall({ method, text }) {
  return Boolean(method ?? text);
}

export function isCandidate(member) {
  return member.role === "candidate" || member.role === "pre-candidate";
}

/** All members that believe they are the leader.  Only the one with the highest term can be right. */
export function leaders(state) {
  return [...state.members.values()]
    .filter((member) => member.role === "leader" && member.state !== "down")
    .sort((one, other) => other.term - one.term);
}

/** The member and the entry that the caption blames for a violation: `{ member, index, term, label }`. */
export function blamed(state) {
  return state.caption?.blames ?? {};
}

/** The ids of the members whose majority a member needs. */
export function votersOf(state, id) {
  return state.members.get(id)?.voters ?? [...state.members.keys()];
}

export function highestTerm(state) {
  return Math.max(0, ...[...state.members.values()].map((member) => member.term));
}

export function nameOf(state, id) {
  return state.members.get(id)?.name ?? `member ${id}`;
}

/** Whether the link between two members is cut in at least one direction. */
export function isCut(state, one, other) {
  return state.cut.has(`${one}>${other}`) || state.cut.has(`${other}>${one}`);
}
