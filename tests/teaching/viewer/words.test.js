import assert from "node:assert/strict";
import { test } from "node:test";

import { History } from "../../../rusd/teaching/viewer/history.js";
import { follow } from "../../../rusd/teaching/viewer/trace.js";
import { ALL, MAIN, MESSAGES, grouped, leaderLines, messageText, timeText } from "../../../rusd/teaching/viewer/words.js";
import { recording } from "./recording.js";

const history = new History(recording);
history.append(structuredClone(recording.events));

const said = (time, level) =>
  grouped(history.linesAt(time, level)).map(({ who, text }) => [who.join(" → "), text].filter(Boolean).join(" "));

test("the main events summarize the run", () => {
  assert.deepEqual(said(100, MAIN), [
    "b starts an election for term 1",
    "b becomes leader of term 1",
    "b is cut off",
    "c starts an election for term 2",
    "c becomes leader of term 2",
    "ended: b is cut off",
    "b steps down in term 2",
    "b deletes 1:y",
  ]);
});

test("messages with the same text are merged into one line", () => {
  assert.ok(said(1, MESSAGES).includes("b → a, c vote request for term 1"));
});

test("a message that is sent twice names its receiver once", () => {
  const line = { at: 1, who: ["a", "b"], text: "heartbeat", event: { kind: "send" } };
  assert.deepEqual(grouped([line, line]).map(({ who }) => who), [["a", "b"]]);
});

test("a loss is listed where its message is, or as a main event if the user has caused it", () => {
  assert.ok(said(11, MESSAGES).includes("b → c lost: vote request for term 1"));
  const quiet = new History(recording);
  quiet.append([false, true].flatMap((by_user, id) => [
    { at: 1, kind: "send", id, from: 1, to: 2, type: "heartbeat", text: "heartbeat" },
    { at: 1, kind: "drop", id, by_user },
  ]));
  assert.deepEqual([MAIN, MESSAGES, ALL].map((level) => quiet.linesAt(1, level).length), [1, 1, 4]);
});

test("no line is from the future", () => {
  assert.ok(history.linesAt(30, ALL).every((line) => line.at <= 30));
});

test("a write can be followed from the leader's log to the response", () => {
  const [call] = history.calls;
  const { index, term, members } = follow(history, call);
  assert.deepEqual([index, term], [2, 1]);
  assert.deepEqual(members.get(2), { log: 31, durable: 32, commit: 40, applied: 40 });
  assert.deepEqual(members.get(1), { log: 36, durable: 37 });
});

test("a leader of an earlier term is not shown as the leader of the newest", () => {
  assert.deepEqual(leaderLines(history.cursorAt(65).state), ["no leader", "b still leads term 1"]);
  assert.deepEqual(leaderLines(history.cursorAt(75).state), ["c leads", "b still leads term 1"]);
  assert.deepEqual(leaderLines(history.cursorAt(95).state), ["c leads"]);
});

test("the stored type of a reply is displayed as a reply", () => {
  assert.equal(messageText({ type: "append answer", text: "append answer" }), "append reply");
  assert.equal(messageText({ type: "append answer", text: "accepted up to 1:x" }), "accepted up to 1:x");
});

test("times are short", () => {
  assert.deepEqual([420, 12_340, 65_000].map(timeText), ["0.42 s", "12.3 s", "1:05.0"]);
});

test("the commit of another entry at the same index does not count for a write", () => {
  const later = new History(recording);
  later.append(structuredClone(recording.events));
  later.append([2, 3].map((member) => ({ at: 95, kind: "member", member, durable: 3, commit: 3 })));
  const { term, members } = follow(later, { member: 2, index: 3, from: 54, to: 99, outcome: "unknown" });
  assert.equal(term, 1);
  assert.deepEqual([...members.values()], [{}, { log: 55, deleted: 90 }, {}]);
});

test("an entry that a snapshot replaces before it is committed is lost", () => {
  const later = new History(recording);
  later.append(structuredClone(recording.events.filter(({ at }) => at < 90)));
  later.append([
    { at: 9000, kind: "log", member: 2, base: 50, from: 51, entries: [] },
    { at: 9000, kind: "member", member: 2, durable: 50, commit: 50 },
  ]);
  const { members } = follow(later, { member: 2, index: 3, term: 1, from: 54, to: 60, outcome: "unknown" });
  assert.deepEqual(members.get(2), { log: 55, deleted: 9000 });
});

test("an entry that is reported after its call has ended belongs to that call", () => {
  const late = new History(recording);
  late.append([
    { at: 1, kind: "call", id: 1, member: 1, text: "put a=1" },
    { at: 2, kind: "call", id: 1, outcome: "unknown" },
    { at: 3, kind: "call", id: 1, index: 7, term: 1 },
    { at: 3, kind: "call", id: 2, index: 8, term: 1 },
  ]);
  assert.deepEqual(late.calls.map(({ index, outcome }) => [index, outcome]), [[7, "unknown"]]);
  assert.deepEqual([late.linesAt(3, ALL).length, late.head.calls.size], [2, 0]);
});

test("a history knows when it has dropped lines", () => {
  const short = new History(recording, { maxLines: 2 });
  short.append(structuredClone(recording.events));
  assert.deepEqual([history.isPartial, short.isPartial], [false, true]);
});

test("votes are listed with the other messages", () => {
  assert.ok(said(10, MESSAGES).includes("a → b vote"));
});

test("a restart with a long log is not reported as a snapshot", () => {
  const restart = new History(recording);
  restart.append([
    { at: 1, kind: "member", member: 1, state: "down" },
    { at: 2, kind: "log", member: 1, base: 200, from: 201, entries: [[1, "x"]] },
  ]);
  assert.deepEqual(restart.linesAt(2).map(({ text }) => text), ["stops; only its disk survives"]);
});

test("rounding never shows 60 seconds", () => {
  assert.equal(timeText(119_970), "2:00.0");
});

test("routine messages are listed only with the heartbeats", () => {
  const events = recording.events.map((event) => ({ ...structuredClone(event), routine: true }));
  const quiet = new History(recording);
  quiet.append(events);
  const sent = (level) => quiet.linesAt(100, level).filter((line) => line.event.kind === "send");
  assert.equal(sent(MESSAGES).length, 0);
  assert.ok(sent(ALL).length > 0);
});
