import assert from "node:assert/strict";
import { test } from "node:test";

import { History } from "../../../rusd/teaching/viewer/history.js";
import { KEPT_ENTRIES } from "../../../rusd/teaching/viewer/log.js";
import { leaders } from "../../../rusd/teaching/viewer/model.js";
import { recording } from "./recording.js";

const BOUNDED = { maxEvents: 5000, maxChapters: 10, maxLines: 100 };

function play(options) {
  const history = new History(recording, options);
  history.append(structuredClone(recording.events));
  return history;
}

/** The members with their logs as plain entries.  Equal logs may share different arrays. */
function entries({ members }) {
  return [...members.values()].map((member) => ({ ...member, log: member.log.entries }));
}

function texts(state, id) {
  return state.members.get(id).log.entries.map(([term, text]) => `${term}:${text}`).join(" ");
}

test("the state at any time has only what had happened by then", () => {
  const history = play();
  assert.deepEqual(leaders(history.cursorAt(19).state), []);
  assert.deepEqual(leaders(history.cursorAt(20).state).map((member) => member.name), ["b"]);
  assert.deepEqual(leaders(history.cursorAt(75).state).map((member) => member.name), ["c", "b"]);
  assert.deepEqual(leaders(history.cursorAt(90).state).map((member) => member.name), ["c"]);
});

test("a leader's entries replace those that differ", () => {
  const history = play();
  assert.equal(texts(history.cursorAt(89).state, 2), "1:· 1:x 1:y");
  assert.equal(texts(history.cursorAt(90).state, 2), "1:· 1:x 2:·");
});

test("a candidate knows who has voted for it, and messages are in flight until they arrive or are lost", () => {
  const history = play();
  const asked = history.cursorAt(9).state;
  assert.deepEqual(asked.members.get(2).votes, { 2: true });
  assert.deepEqual([...asked.messages.keys()], [1, 2]);
  const answered = history.cursorAt(15).state;
  assert.deepEqual([...answered.messages.keys()], [3]);
});

test("advancing a cursor gives the same state as seeking", () => {
  const history = play();
  const cursor = history.cursorAt(0);
  for (let time = 0; time <= 90; time += 3) {
    cursor.advance(time);
    const { state } = history.cursorAt(time);
    assert.deepEqual({ ...cursor.state, members: entries(cursor.state) }, { ...state, members: entries(state) });
  }
});

test("the timeline knows when each leader led, and each fault", () => {
  const history = play();
  assert.deepEqual(history.reigns, [
    { member: 2, name: "b", term: 1, from: 20, to: 90 },
    { member: 3, name: "c", term: 2, from: 70, to: undefined },
  ]);
  assert.deepEqual(history.faults.map(({ from, to }) => [from, to]), [[50, 80]]);
});

test("a step goes to the next or the previous moment at which something happens", () => {
  const history = play();
  assert.equal(history.nextStep(1), 10);
  assert.equal(history.previousStep(10), 1);
  assert.equal(history.nextStep(90), undefined);
});

test("a long-running lab uses bounded memory, and can still be rewound", () => {
  const history = new History(recording, BOUNDED);
  for (let index = 1; index <= 60_000; index++) {
    history.append([
      { at: index, kind: "log", member: 1, from: index, entries: [[1, `${index}`]] },
      { at: index, kind: "send", id: index, from: 1, to: 2, type: "append", term: 1, text: `append ${index}` },
      { at: index, kind: "call", id: index, method: "put" },
      { at: index, kind: "call", id: index, outcome: "ok", index },
    ]);
  }
  const events = history.chapters.reduce((sum, chapter) => sum + chapter.events.length, 0);
  assert.ok(events <= BOUNDED.maxEvents, `${events} events`);
  assert.ok(history.chapters.length <= BOUNDED.maxChapters);
  assert.ok(history.calls.length <= 1.25 * BOUNDED.maxLines);
  assert.ok(history.lines.every((lines) => lines.length <= 1.25 * BOUNDED.maxLines));
  const { state } = history.cursorAt(59_500);
  assert.equal(state.members.get(1).log.last, 59_500);
  assert.equal(state.members.get(1).log.at(59_500)[1], "59500");
  assert.equal(state.members.get(1).log.entries.length, KEPT_ENTRIES);
});

test("an advancing cursor stays correct when old events are dropped", () => {
  const history = new History(recording, { ...BOUNDED, maxChapters: 400 });
  const write = (index) => history.append([{ at: index, kind: "log", member: 1, from: index, entries: [[1, "x"]] }]);
  for (let index = 1; index <= 100; index++) write(index);
  const cursor = history.cursorAt(50);
  for (let index = 101; index <= 20_000; index++) write(index);
  for (const time of [5000, 19_999]) {
    cursor.advance(time);
    const { state } = history.cursorAt(time);
    assert.deepEqual(entries(cursor.state), entries(state));
  }
  assert.equal(cursor.state.members.get(1).log.last, 19_999);
});

test("a late vote is not shown as one for the candidate's next election", () => {
  const history = new History(recording);
  const [before, arrival] = [recording.events.slice(0, 7), recording.events[7]];
  history.append(structuredClone([...before, { at: 15, kind: "member", member: 2, term: 2 }, arrival]));
  assert.deepEqual(history.head.members.get(2).votes, { 2: true });
});
