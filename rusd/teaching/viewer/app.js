// Starts the page: loads a recording or connects to a lab, and redraws each part when it changes.

import { Cluster, Legend } from "./cluster.js";
import { Answer, Controls } from "./controls.js";
import { Curves } from "./curves.js";
import { Details } from "./details.js";
import { Events, Rule } from "./events.js";
import { History } from "./history.js";
import { keepingFocus, listenToKeys } from "./keyboard.js";
import { Keys } from "./keys.js";
import { Lab } from "./live.js";
import { Logs } from "./logs.js";
import { leaders } from "./model.js";
import { Player } from "./player.js";
import { Timeline } from "./timeline.js";
import { Trace } from "./trace.js";
import { html, render } from "../../web/vendor/preact.js";
import { MAIN, MESSAGES, legible, shorten, subjectOf } from "./words.js";

const NO_LIMIT = { maxEvents: Infinity, maxChapters: Infinity, maxLines: Infinity };

class App {
  constructor(recording, lab) {
    this.lab = lab;
    this.labState = {}; // the lab's settings, as in its latest batch
    this.breakable = []; // the rules that the lab can switch off
    this.problem = ""; // why the lab can't be reached, or why it rejected a command
    this.settings = {
      level: recording.source === "chaos" ? MAIN : MESSAGES,
      tab: "events",
      entry: { key: "greeting", value: "hello", member: "" }, // what the page writes and reads, and where
    };
    this.layer = null; // the canvas with the messages, see cluster.js
    this.layout = null;
    this.parts = [];
    this.open(recording);
  }

  /** Show a recording, or a lab that has just started. */
  open(recording) {
    this.selection = {}; // { member, event, line, call }
    this.request = null; // this page's latest write or read, see controls.js
    this.omittedAt = -Infinity; // when the lab last omitted events
    this.history = new History(recording, this.lab ? {} : NO_LIMIT);
    this.history.append(recording.events ?? []);
    const stops = ["lesson", "course"].includes(recording.source) ? pauses(recording.events) : [];
    this.player = new Player(this.history, { isLive: Boolean(this.lab), stops });
    const has = (kind) => Boolean(this.lab) || recording.events.some((event) => event.kind === kind);
    this.has = { logs: has("log"), messages: has("send") }; // a chaos run may have only calls and faults
    this.has.progress = Boolean(this.lab) || (!recording.simplified && recording.events.some((event) => event.progress));
    document.body.classList.toggle("simplified", Boolean(recording.simplified));
    this.player.onEvent = (event, state) => this.layer?.passed(event, state);
    const without = recording.without ? ", without a rule" : "";
    document.title = recording.title ? `${recording.title}${without} – rusd` : "rusd lab";
    this.changed();
  }

  /** Whether to show one of Raft's words.  The first lesson shows each only after its text has used it. */
  shows(word) {
    const { simplified, events } = this.history.recording;
    return !simplified || events.some(({ kind, at, text }) => kind === "note" && at <= this.player.time && text.includes(word));
  }

  /** A member's role, or its state if it is not running or the role can't be shown yet. */
  roleOf(member) {
    return member.state === "up" && this.shows(member.role) ? member.role : member.state;
  }

  /** Redraw all parts of the page in the next frame. */
  changed() {
    for (const part of this.parts) part.isStale = true;
  }

  select(selection) {
    if (selection.member) this.selection.event = undefined; // the side has room for only one
    if (selection.event) this.selection.member = undefined;
    if (selection.member || "event" in selection) this.selection.line = undefined;
    Object.assign(this.selection, selection);
    if ("call" in selection) this.settings.tab = "trace";
    this.changed();
  }

  set(settings) {
    Object.assign(this.settings, settings);
    this.changed();
  }

  // -- time ------------------------------------------------------------------

  get runs() {
    return this.player.follows ? this.player.clock.speed > 0 : this.player.isPlaying;
  }

  get speed() {
    return this.player.follows ? (this.labState.running_speed ?? 1) : this.player.speed;
  }

  seek(time) {
    this.player.seek(time);
    this.changed();
  }

  goLive() {
    this.player.goLive();
    this.changed();
  }

  togglePlay() {
    if (this.player.follows) this.command("speed", { factor: this.runs ? 0 : this.speed });
    else if (this.player.isPlaying) this.player.pause();
    else this.player.play();
    this.changed();
  }

  setSpeed(speed) {
    if (this.player.follows) this.command("speed", { factor: speed });
    else this.player.speed = speed;
    this.changed();
  }

  step(direction) {
    if (this.player.follows && direction > 0) this.command("step");
    else this.player.step(direction);
    this.changed();
  }

  /** Go to the next or the previous main event, such as an election or a fault. */
  jump(direction) {
    const { history, player } = this;
    const times = history.lines[MAIN].map((line) => line.at);
    const next = times.find((at) => at > player.time);
    if (direction < 0) this.seek(times.findLast((at) => at < player.time) ?? history.start);
    else if (next === undefined && this.lab) this.goLive();
    else this.seek(next ?? player.end);
  }

  // -- the lab -----------------------------------------------------------------

  async command(name, body) {
    try {
      await this.lab.send(name, body);
      this.problem = "";
      if (!this.player.follows) this.player.goLive();
    } catch (error) {
      this.problem = error.message;
    }
    this.changed();
  }

  /** Write ("put") or read ("get") as a client of `member`, or of the leader. */
  async ask(command, member) {
    const { key, value } = this.settings.entry;
    const [text, body] = command === "put"
      ? [`write ${shorten(key)}=${shorten(value)}`, { key, value }]
      : [`read ${shorten(key)}`, { key }];
    const request = { text, member, writes: command === "put", tag: String(Math.random()) };
    this.request = request;
    if (request.writes) this.selection.call = undefined; // follow this write
    if (!this.player.follows) this.player.goLive();
    this.changed();
    try {
      await this.lab.send(command, { ...body, member, tag: request.tag });
      this.problem = "";
    } catch (error) {
      Object.assign(request, { outcome: "failed", answer: error.message });
    }
    this.changed();
  }

  /** Handle a batch of events from the lab. */
  receive({ recording, events, reset, partial, now, skipped, ...settings }) {
    const isNewCluster = reset && recording.cluster !== this.history.recording.cluster;
    if (isNewCluster) this.open({ ...recording, events: [] });
    else if (reset) {
      this.history.append([{ at: events[0]?.at ?? now, kind: "reset" }]);
      this.respond({ outcome: "unknown", answer: "the page may have missed the response" });
    }
    if (partial) this.history.isPartial = true;
    if (skipped > 0) this.omittedAt = now;
    this.history.append(events, !reset);
    this.player.setClock(now, settings.speed, performance.now());
    if (isNewCluster) this.player.goLive();
    for (const { kind, tag, member, outcome, answer } of events) {
      if (kind === "response" && tag === this.request?.tag) this.respond({ member, outcome, answer });
    }
    if (Object.entries(settings).some(([name, value]) => this.labState[name] !== value)) this.changed();
    this.labState = settings;
  }

  /** Record news about this page's request, unless it has ended. */
  respond(news) {
    if (this.request && !this.request.outcome) Object.assign(this.request, news);
    this.changed();
  }

  connected(isConnected, problem = "") {
    this.problem = isConnected ? "" : `The lab can't be reached. ${problem}`;
    this.changed();
    if (isConnected) this.lab.get("state").then(({ rules }) => { this.breakable = rules; this.changed(); }, () => {});
  }

  // -- drawing -------------------------------------------------------------------

  /** Draw a component into an element whenever something changes, but at most once per `every` ms. */
  mount(id, component, every = 0) {
    const element = document.getElementById(id);
    this.parts.push({ element, component, every, drawn: -Infinity, version: -1, isStale: true });
  }

  run() {
    let before = performance.now();
    const frame = (real) => {
      const elapsed = Math.min(250, Math.max(0, real - before));
      before = real;
      this.player.tick(elapsed, real);
      this.draw(real);
      if (this.layer && this.layout?.width) {
        const speed = this.runs ? this.speed : 0;
        this.layer.draw(this.player.state, this.layout, speed, elapsed, real, this.selection.event);
      }
      requestAnimationFrame(frame);
    };
    requestAnimationFrame(frame);
  }

  draw(real) {
    const version = `${this.player.version} ${this.runs}`;
    for (const part of this.parts) {
      const hasChanged = part.version !== version && real - part.drawn >= part.every;
      if (!part.isStale && !hasChanged) continue;
      Object.assign(part, { drawn: real, version, isStale: false });
      keepingFocus(() => render(html`<${part.component} app=${this} />`, part.element));
    }
  }
}

/** The times of a lesson's paragraphs, or of the steps in a trace from the course. */
function pauses(events) {
  return [...new Set(events.filter((event) => event.kind === "note" && event.level === "info").map((note) => note.at))];
}

function Header({ app }) {
  const { recording } = app.history;
  const kind = {
    lab: "live", lesson: "a Raft lesson", course: "a run of your Raft", simulation: "a simulated run", chaos: "a chaos run",
  }[recording.source];
  const broken = app.breakable.find((each) => each.breaks === app.labState.broken_rule);
  const without = recording.without ?? (broken && (recording.rules?.[broken.rule]?.title ?? broken.text));
  return html`
    <h1>${recording.title || "rusd lab"}</h1>
    <p class="muted">${kind}</p>
    ${recording.back && html`<p><a href=${recording.back}>Back to the report</a></p>`}
    ${without && html`<p class="problem">without the rule “${without}”</p>`}
    ${app.problem && html`<p class="problem" role="alert">${app.problem}</p>`}
    ${app.lab && html`<${Answer} app=${app} />`}`;
}

/** The logs, or the charts if the recording has no logs. */
function Below({ app }) {
  if (!app.has.logs && app.history.recording.source === "course") return null; // a trace has no calls to draw
  return app.has.logs ? html`<${Logs} app=${app} />` : html`<${Curves} app=${app} />`;
}

function Caption({ app }) {
  const { caption, violation } = app.player.state;
  // In a lab, the event list scrolls too fast to read what went wrong.
  const wrong = app.lab && app.history.violations.findLast((note) => note.at <= app.player.time);
  if (wrong && wrong !== app.settings.dismissed && !(caption?.at > wrong.at)) {
    const rule = app.history.recording.rules?.[wrong.rule];
    return html`
      <p class="wrong" role="alert">${[...subjectOf(app.player.state, wrong), legible(wrong.text)].join(" ")}</p>
      ${rule && html`<${Rule} app=${app} rule=${rule} />`}
      <button onClick=${() => app.set({ dismissed: wrong })}>Hide this</button>`;
  }
  if (!caption) return null;
  if (caption.blames) {
    const { text, clues = [] } = caption;
    return html`
      <p class="wrong" role="alert">${text}</p>
      ${clues.length > 0 && html`<p class="clues">${clues.join("\n")}</p>`}`;
  }
  // The button stays while the lesson plays, so that it keeps the focus.
  const hasMore = app.player.stops.length > 0 && app.player.time < app.player.end;
  return html`
    <p aria-live="polite">${withCode(legible(caption.text))}</p>
    ${app.history.recording.source === "lesson" && violation && html`<p class="wrong">Raft is broken: ${legible(violation.text)}.</p>`}
    ${hasMore && html`<button aria-disabled=${app.runs} onClick=${() => app.runs || app.togglePlay()}>Continue</button>`}`;
}

/** Show the parts of a text that are in backticks as code. */
function withCode(text) {
  return text.split(/`([^`]+)`/).map((part, place) => (place % 2 ? html`<code>${part}</code>` : part));
}

/** What the page says to screen readers when the leader changes. */
function Announcement({ app }) {
  if (!app.shows("term")) return null;
  const [leader] = leaders(app.player.state);
  return html`<p aria-live="polite">${leader ? `${leader.name} leads term ${leader.term}` : "There is no leader"}</p>`;
}

function Side({ app }) {
  const tabs = [
    ["events", "Events", Events],
    ...(app.has.logs ? [["trace", "Follow a write", Trace]] : []),
    ...(app.lab ? [["keys", "Keys", Keys]] : []),
    ...(app.has.logs ? [["curves", "Speed", Curves]] : []),
  ];
  const chosen = tabs.find(([name]) => name === app.settings.tab) ?? tabs[0];
  const move = (event) => {
    const step = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
    if (!step) return;
    const next = tabs[(tabs.indexOf(chosen) + step + tabs.length) % tabs.length][0];
    app.set({ tab: next });
    event.currentTarget.querySelector(`#tab-${next}`).focus();
  };
  const [name, , Panel] = chosen;
  return html`
    <div class="tabs" role="tablist" onKeyDown=${move}>
      ${tabs.map(([each, title]) => html`
        <button key=${each} id="tab-${each}" role="tab" aria-selected=${each === name} aria-controls="panel"
          tabindex=${each === name ? 0 : -1} onClick=${() => app.set({ tab: each })}>${title}</button>`)}
    </div>
    <div id="panel" role="tabpanel" aria-labelledby="tab-${name}"><${Panel} app=${app} /></div>`;
}

function start() {
  const text = document.getElementById("recording").textContent.trim();
  const recording = text ? JSON.parse(text) : { source: "lab", title: "", members: [], rules: {}, events: [] };
  const lab = text ? null : new Lab();
  const app = new App(recording, lab);
  app.mount("header", Header);
  app.mount("cluster", Cluster);
  if (app.has.messages) app.mount("legend", Legend, 1e9);
  app.mount("caption", Caption);
  app.mount("details", Details, 100);
  app.mount("logs", Below, 80);
  app.mount("side", Side, 250);
  app.mount("timeline", Timeline, 40);
  app.mount("announcement", Announcement, 500);
  const opening = Number(location.hash.match(/^#t=([\d.]+)$/)?.[1] ?? recording.start);
  if (lab) {
    app.mount("controls", Controls, 200);
    lab.listen((batch) => app.receive(batch), (...news) => app.connected(...news));
  } else if (Number.isFinite(opening)) {
    app.seek(opening);
  } else if (recording.source !== "lesson" || !app.player.state.caption) { // a lesson's first paragraph waits too
    app.player.play(recording.source === "simulation" ? 0.1 : 1);
  }
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => { app.layer?.readColours(); app.changed(); });
  listenToKeys(app);
  app.run();
  window.rusd = app; // for tests, and for the curious
}

start();
