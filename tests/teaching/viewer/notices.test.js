// What the page says about things that it can't show, or that have not happened yet.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Events } from "../../../rusd/teaching/viewer/events.js";
import { History } from "../../../rusd/teaching/viewer/history.js";
import { Entry } from "../../../rusd/teaching/viewer/logs.js";
import { MAX_PENDING } from "../../../rusd/teaching/viewer/model.js";
import { Trace } from "../../../rusd/teaching/viewer/trace.js";
import { MAIN } from "../../../rusd/teaching/viewer/words.js";
import { recording } from "./recording.js";

/** The text of an element.  Its components must not use hooks, because there is no DOM to render into. */
function textOf(node) {
  if (Array.isArray(node)) return node.map(textOf).join("");
  if (!node?.props) return ["string", "number"].includes(typeof node) ? String(node) : "";
  return textOf(typeof node.type === "function" ? node.type(node.props) : node.props.children);
}

/** A lab's page that is stopped after these events. */
function appAfter(events, limits) {
  const history = new History(recording, limits);
  history.append(structuredClone(events));
  const player = { time: history.end, state: history.head };
  return { history, player, lab: {}, selection: {}, settings: { level: MAIN }, shows: () => true };
}

const heartbeats = (count, at) =>
  Array.from({ length: count }, (_, id) => ({ at, kind: "send", id, from: 1, to: 2, type: "heartbeat", text: "heartbeat" }));

test("a list of messages in flight says when it has only the latest ones", () => {
  const shown = (count) => textOf(Events({ app: appAfter(heartbeats(count, 0)) }));
  assert.match(shown(MAX_PENDING - 1), /In flight: 499/);
  assert.match(shown(MAX_PENDING + 1), /In flight: the latest 500/);
});

test("an entry that is too old to be shown is not said to be in a snapshot", () => {
  const { player } = appAfter([{ at: 0, kind: "log", member: 1, base: 5, from: 8, entries: [[1, "x"]] }]);
  const title = (index) => Entry({ member: player.state.members.get(1), index, blame: {} }).props.title;
  assert.deepEqual([5, 6, 7, 8].map(title), [
    "Entry 5 is part of a snapshot",
    "Entry 6 is too old to be shown",
    "Entry 7 is too old to be shown",
    "Entry 8, term 1: x (only in memory)",
  ]);
});

test("a write says when its steps have been dropped", () => {
  const shown = (limits) => textOf(Trace({ app: appAfter([...recording.events, ...heartbeats(1000, 100)], limits) }));
  assert.doesNotMatch(shown({}), /no longer has all steps/);
  assert.match(shown({ maxEvents: 500 }), /The page no longer has all steps of this write/);
});

test("a client does not wait for a step that has already happened", () => {
  const events = recording.events.filter(({ at }) => at < 40);
  const shown = (applied) => textOf(Trace({
    app: appAfter([...events, { at: 39, kind: "call", id: "put1", index: 2 }, { at: 40, kind: "member", member: 2, commit: 2, applied }]),
  }));
  assert.match(shown(1), /The client waits until b applies it and responds\./);
  assert.match(shown(2), /b applies it to its keys\.The client waits until b responds\./);
});
