// The progress of one write: request, log, disk, majority, applied, response.

import { Rule } from "./events.js";
import { nameOf, votersOf } from "./model.js";
import { termStyle } from "./palette.js";
import { html } from "../../web/vendor/preact.js";
import { durationText, listed } from "./words.js";

const AFTERWARDS = 3000; // ms after the commit in which the other members learn of the commit
const MAX_CALLS = 12;

/**
 * Follow the write of a call up to the time `now`: when the entry was in each member's log, on its disk, committed,
 * applied or deleted, in ms.  Returns `{ index, term, members: Map(id → { log, durable, commit, applied, deleted }) }`,
 * and also:
 *
 * - `quorum`, `{ needed, ids, at }`: the size of a majority of the leader's voters, those of them that have the entry
 *   on disk, and the time at which they became a majority.
 * - `isInFlight`: whether a message carries the entry.
 */
export function follow(history, call, now = Infinity) {
  const { index, from, to = history.end } = call;
  // Without a good response, the entry may be committed or deleted at any later time.
  const events = index ? history.between(from, call.outcome === "ok" ? to + AFTERWARDS : history.end) : [];
  const termIn = (event) => event.kind === "log" && event.entries[index - event.from]?.[0];
  // Leaders of different terms may use the same index.  A write that succeeded is the entry that stayed.
  const terms = events.filter((event) => event.member === call.member && event.at <= to).map(termIn).filter(Boolean);
  const term = call.term ?? terms.at(call.outcome === "ok" ? -1 : 0) ?? 0;
  const members = new Map([...history.head.members.keys()].map((id) => [id, {}]));
  const { state } = history.cursorAt(from);
  const voters = new Map([...members.keys()].map((id) => [id, votersOf(state, id)]));
  const holds = (id) => members.get(id)?.log !== undefined && members.get(id).deleted === undefined;
  const carriers = new Set(); // the ids of the messages in flight that have the entry
  let leader; // the latest leader with the entry
  let quorum = {};
  let committedAt = Infinity;
  for (const event of events) {
    if (event.at > Math.min(now, committedAt + AFTERWARDS)) break;
    if (event.kind === "send" && holds(event.from) && event.entries?.[0] <= index && index <= event.entries[1]) carriers.add(event.id);
    if (event.kind === "arrive" || event.kind === "drop") carriers.delete(event.id);
    const seen = members.get(event.member);
    if (!seen) continue;
    const hasIt = holds(event.member);
    if (event.voters) voters.set(event.member, event.voters);
    if (hasIt && event.role === "leader") leader = event.member;
    if (termIn(event) === term) {
      leader ??= event.member;
      if (!hasIt) members.set(event.member, { log: event.at });
    } else if (hasIt && event.kind === "log" && (event.from <= index || event.base >= index)) {
      if (event.from <= index || committedAt === Infinity) seen.deleted = event.at; // else the snapshot contains it
    } else if (hasIt && event.kind === "member") {
      for (const field of ["durable", "commit", "applied"]) {
        if (event[field] >= index) seen[field] ??= event.at;
      }
      committedAt = Math.min(committedAt, seen.commit ?? Infinity);
    }
    if (leader && quorum.at === undefined) {
      const onDisk = (id) => members.get(id).durable;
      const needed = Math.floor(voters.get(leader).length / 2) + 1;
      const ids = voters.get(leader).filter((id) => holds(id) && onDisk(id) !== undefined).sort((a, b) => onDisk(a) - onDisk(b));
      quorum = { needed, ids, at: ids.length >= needed ? event.at : undefined };
    }
  }
  return { index, term, members, quorum, isInFlight: carriers.size > 0 };
}

export function Trace({ app }) {
  const { history, player, request } = app;
  const writes = history.calls
    .filter((call) => (call.writes || call.index) && call.from <= player.time)
    .filter((call) => call.client !== "load" || call.to <= player.time) // its newest write never has a response
    .reverse();
  const chosen = writes.find(({ id }) => id === app.selection.call) ?? writes.find(({ client }) => client !== "load") ?? writes[0];
  const asked = request?.writes && !request.outcome && player.follows && player.state.members.get(request.member);
  if (asked?.state === "paused" && !app.selection.call && !(chosen?.member === asked.id && !chosen.outcome)) {
    return html`<p class="muted">The client waits for ${asked.name}, which is paused and has not seen the write.</p>`;
  }
  if (!chosen) {
    return html`<p class="muted">${history.isPartial ? "The page has no write from before this moment." : "No client has written anything yet."}
      ${app.lab && " Write a key above, or with etcdctl."}</p>`;
  }
  const calls = writes.filter((call, place) => place < MAX_CALLS || call === chosen);
  return html`
    <div class="trace">
      <select aria-label="Which write" value=${String(chosen.id)}
        onChange=${(event) => app.select({ call: calls.find(({ id }) => String(id) === event.target.value)?.id })}>
        ${calls.map((call) => html`
          <option key=${call.id} value=${String(call.id)}>${call.text ?? call.method}${call.index && ` (entry ${call.index})`}</option>`)}
        ${(calls.length < writes.length || history.isPartial) && html`<option disabled>Go back in time for earlier writes</option>`}
      </select>
      <${Journey} app=${app} call=${chosen} now=${player.time} />
    </div>`;
}

function Journey({ app, call, now }) {
  const { history } = app;
  const { index, term, members, quorum, isInFlight } = follow(history, call, now);
  const isAnswered = call.to <= now;
  const state = history.head;
  const name = (id) => nameOf(state, id);
  const seen = [...members].filter(([, times]) => times.log !== undefined);
  const begin = call.from;
  const after = (at) => durationText(at - begin);
  const byTime = (field) => seen.filter(([, times]) => times[field] !== undefined).sort((a, b) => a[1][field] - b[1][field]);
  const hasMajority = quorum.at !== undefined;
  const [first] = byTime("log");
  const [committed] = byTime("commit");
  const [applied] = byTime("applied");
  const steps = [
    [begin, html`The client sends ${html`<b>${call.text ?? call.method}</b>`}${call.member ? ` to ${name(call.member)}` : ""}.`],
    first && [first[1].log, `${name(first[0])} adds it to its log as entry ${index} of term ${term}.`],
    hasMajority && [quorum.at, `A majority has it on disk: ${listed(quorum.ids.map(name))}.`],
    committed && [committed[1].commit, `${name(committed[0])} knows that it is committed. It can't be lost any more.`],
    applied && [Math.min(applied[1].applied, call.outcome === "ok" ? call.to : Infinity), `${name(applied[0])} applies it to its keys.`],
    ...byTime("deleted").map(([id, times]) => [times.deleted, `${name(id)} no longer has it in its log.`]),
    isAnswered && [call.to, `The client receives the response: ${call.answer ?? call.outcome}.`],
  ].filter(Boolean).sort((one, other) => one[0] - other[0]);
  const holders = seen.filter(([, times]) => times.deleted === undefined).map(([id]) => name(id));
  const isLost = seen.length > 0 && holders.length === 0 && !isInFlight;
  const awaited =
    members.get(call.member)?.applied !== undefined ? `${name(call.member)} responds`
    : committed ? `${name(call.member)} applies it and responds`
    : isLost ? "its request times out"
    : seen.length === 0 ? "a leader adds it to its log"
    : hasMajority ? "the leader knows that it is committed"
    : `a majority has it on disk: ${quorum.ids.length} of ${quorum.needed} so far`;
  const outlook =
    !history.hasEventsFrom(begin) ? "The page no longer has all steps of this write."
    : !isAnswered ? `The client waits until ${awaited}.`
    : call.outcome !== "unknown" || committed ? ""
    : isLost ? "No log has the entry any more, so the write is lost."
    : seen.length === 0 ? "The page has not seen the write in any log."
    : holders.length === 0 ? "No log has the entry any more, but a message in flight has it, so it may yet be committed."
    : `The entry is still in the log of ${listed(holders)}, so it may yet be committed or deleted.`;
  const rule = history.recording.rules?.["delete-conflicts"];
  const isReplaced = ([id, { deleted }]) => deleted !== undefined && history.cursorAt(deleted).state.members.get(id).log.at(index);
  const end = Math.max(isAnswered ? call.to : now, ...seen.flatMap(([, times]) => Object.values(times)), begin + 0.01);
  return html`
    <ol class="steps">
      ${steps.map(([at, text], place) => html`<li key=${place}><time>${after(at)}</time><span>${text}</span></li>`)}
    </ol>
    ${outlook && html`<p class="muted">${outlook}</p>`}
    ${rule && seen.some(isReplaced) && html`<${Rule} app=${app} rule=${rule} />`}
    <div class="journey" aria-hidden="true">
      ${seen.map(([id, times]) => html`
        <div key=${id}>
          <b>${name(id)}</b>
          <div class="bar"><${Stretches} times=${times} term=${term} begin=${begin} end=${end} /></div>
        </div>`)}
      <div class="scale"><b></b><div><span>0</span><span>${after(end)}</span></div></div>
    </div>`;
}

/** The entry's phases on one member, in the style of the logs: in memory, on disk, committed. */
function Stretches({ times, term, begin, end }) {
  const place = (at) => (100 * (at - begin)) / (end - begin);
  const last = times.deleted ?? end;
  const phases = [
    ["memory", times.log, Math.min(times.durable ?? last, times.commit ?? last)],
    ["durable", times.durable, times.commit ?? last],
    ["committed", times.commit, last],
  ];
  return phases.filter(([, from, to]) => from !== undefined && to > from).map(([phase, from, to]) => html`
    <i key=${phase} class="term ${phase}"
      style="${termStyle(term)}; left: ${place(from)}%; width: ${place(to) - place(from)}%"></i>`);
}
