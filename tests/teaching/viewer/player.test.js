import assert from "node:assert/strict";
import { test } from "node:test";

import { History } from "../../../rusd/teaching/viewer/history.js";
import { messages } from "../../../rusd/teaching/viewer/live.js";
import { Player } from "../../../rusd/teaching/viewer/player.js";
import { recording } from "./recording.js";

const FRAME = 16; // ms

function load() {
  const history = new History(recording);
  history.append(structuredClone(recording.events));
  return history;
}

test("a recording plays at the chosen speed, and stops at its end", () => {
  const player = new Player(load());
  player.play(0.5);
  player.tick(FRAME, 0);
  assert.equal(player.time, 8);
  for (let frame = 0; frame < 100; frame++) player.tick(FRAME, 0);
  assert.equal(player.time, 90);
  assert.equal(player.isPlaying, false);
  player.play();
  assert.equal(player.time, 0);
});

test("a lesson stops where there is something to read", () => {
  const player = new Player(load(), { stops: [20, 55] });
  player.play(1);
  for (let frame = 0; frame < 10; frame++) player.tick(FRAME, 0);
  assert.equal(player.time, 20);
  player.play();
  for (let frame = 0; frame < 10; frame++) player.tick(FRAME, 0);
  assert.equal(player.time, 55);
});

test("a live page follows the lab evenly, and a page in the past stays there", () => {
  const history = new History(recording);
  const player = new Player(history, { isLive: true });
  let real = 0;
  const run = (frames) => {
    const steps = [];
    for (let frame = 0; frame < frames; frame++) {
      real += FRAME;
      if (frame % 3 === 0) player.setClock(real, 1, real); // the lab sends its time every 48 ms
      const before = player.time;
      player.tick(FRAME, real);
      steps.push(player.time - before);
    }
    return steps;
  };
  run(100);
  const steps = run(100);
  assert.ok(Math.min(...steps) > 0.7 * FRAME && Math.max(...steps) < 1.3 * FRAME, `${steps}`);
  assert.ok(real - player.time < 300);
  player.seek(100);
  run(10);
  assert.equal(player.time, 100);
  player.goLive();
  assert.ok(real - player.time < 300);
});

test("the event stream can be split anywhere", async () => {
  const bytes = new TextEncoder().encode('data: {"text":"é"}\n\n: alive\n\ndata: 2\r\n\r\n');
  for (const size of [1, 7, 100]) {
    const parts = [];
    for (let at = 0; at < bytes.length; at += size) parts.push(bytes.slice(at, at + size));
    const found = [];
    for await (const text of messages(new Blob(parts).stream())) found.push(JSON.parse(text));
    assert.deepEqual(found, [{ text: "é" }, 2]);
  }
});

test("a live page shows what happens while time is stopped", () => {
  const player = new Player(load(), { isLive: true });
  player.setClock(100, 0, 0);
  player.goLive();
  player.history.append([{ at: 100, kind: "member", member: 1, state: "down" }]);
  player.tick(FRAME, 0);
  assert.equal(player.state.members.get(1).state, "down");
});

test("a lab's history can be played while its time is stopped", () => {
  const player = new Player(load(), { isLive: true });
  player.setClock(99, 0.25, 0);
  player.setClock(100, 0, 0);
  player.goLive();
  player.seek(10);
  player.play();
  player.tick(FRAME, 0);
  assert.equal(player.time, 14);
});
