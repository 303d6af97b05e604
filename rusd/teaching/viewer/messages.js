// Draws what moves: messages in flight, the traffic on the links, and the election timers.
//
// This is a canvas, because it changes with each frame.  The members and their links are SVG (cluster.js).

import { pointOn, route } from "./geometry.js";
import { termColours } from "./palette.js";
import { shapeOf } from "./shapes.js";

const MAX_DRAWN = 90; // more messages than this can't be told apart
const SHORTEST_FLIGHT = 140; // ms of real time; faster messages are only seen as traffic on the link
const USUAL_FLIGHT = 50; // ms of the cluster's time, for messages whose arrival time is not known yet
const LAST_FLIGHT = 400; // ms, until a message that is still in flight at the end of a lesson stops on its way
const FADING = 500; // ms of real time until the traffic of a link fades

const outlines = new Map();
function pathOf(text) {
  if (!outlines.has(text)) outlines.set(text, new Path2D(text));
  return outlines.get(text);
}

export class MessageLayer {
  constructor(canvas, isLesson = false) {
    this.isLesson = isLesson;
    this.canvas = canvas;
    this.context = canvas.getContext("2d");
    this.traffic = new Map(); // "1>2" → { from, to, heat, term }
    this.drawn = []; // { message, x, y }, for hit testing
    this.colours = {};
    this.reducesMotion = matchMedia("(prefers-reduced-motion: reduce)").matches;
  }

  /** Reread the colours from the style sheet, after a switch between light and dark mode. */
  readColours() {
    const style = getComputedStyle(this.canvas);
    const read = (name) => style.getPropertyValue(name).trim();
    this.colours = { line: read("--line"), muted: read("--muted"), fault: read("--fault"), page: read("--page") };
    this.isDark = matchMedia("(prefers-color-scheme: dark)").matches;
  }

  /** Note a message that passes while time moves forward. */
  passed(event, state) {
    if (event.kind !== "arrive") return;
    const message = state.messages.get(event.id);
    if (!message) return;
    const key = `${message.from}>${message.to}`;
    const link = this.traffic.get(key) ?? { from: message.from, to: message.to, heat: 0 };
    link.heat = Math.min(1, link.heat + (message.type.startsWith("heartbeat") ? 0.25 : 0.5));
    link.term = message.term;
    this.traffic.set(key, link);
  }

  draw(state, layout, speed, elapsed, real, selected) {
    const { context, canvas } = this;
    const scale = devicePixelRatio;
    const [width, height] = [Math.round(layout.width * scale), Math.round(layout.height * scale)];
    if (canvas.width !== width || canvas.height !== height) Object.assign(canvas, { width, height });
    context.setTransform(scale, 0, 0, scale, 0, 0);
    context.clearRect(0, 0, layout.width, layout.height);
    context.lineCap = context.lineJoin = "round";
    this._drawTraffic(layout, elapsed, real);
    this._drawTimeouts(state, layout);
    this._drawMessages(state, layout, speed, selected);
  }

  _drawTraffic(layout, elapsed, real) {
    const { context } = this;
    for (const [key, link] of this.traffic) {
      link.heat *= Math.exp(-elapsed / FADING);
      const path = route(layout, link.from, link.to);
      if (link.heat < 0.02 || !path) {
        this.traffic.delete(key);
        continue;
      }
      const [from, to] = [pointOn(path, 0), pointOn(path, 1)];
      context.strokeStyle = termColours(link.term, this.isDark).strong;
      context.globalAlpha = link.heat * 0.6;
      context.lineWidth = 2.5;
      context.setLineDash([1, 9]);
      context.lineDashOffset = this.reducesMotion ? 0 : -(real / 22) % 10;
      context.beginPath();
      context.moveTo(from.x, from.y);
      context.quadraticCurveTo(path.middle.x, path.middle.y, to.x, to.y);
      context.stroke();
    }
    context.setLineDash([]);
    context.globalAlpha = 1;
  }

  /** A ring around each member that waits for a leader.  When it is empty, the member starts an election. */
  _drawTimeouts(state, layout) {
    const { context } = this;
    for (const [id, { x, y }] of layout.at) {
      const member = state.members.get(id);
      if (!member?.timeout || member.state === "down") continue;
      const left = 1 - (state.time - member.timeout.from) / member.timeout.length;
      context.lineWidth = 3;
      context.strokeStyle = this.colours.line;
      context.beginPath();
      context.arc(x, y, layout.radius + 6, 0, 7);
      context.stroke();
      if (left <= 0) continue;
      context.strokeStyle = left < 0.25 ? this.colours.fault : this.colours.muted;
      context.beginPath();
      context.arc(x, y, layout.radius + 6, -Math.PI / 2, -Math.PI / 2 + 2 * Math.PI * Math.min(1, left));
      context.stroke();
    }
  }

  _drawMessages(state, layout, speed, selected) {
    this.drawn = [];
    for (const message of state.messages.values()) {
      if (this.drawn.length >= MAX_DRAWN) break;
      const until = message.end ?? message.due ?? message.at + (this.isLesson ? LAST_FLIGHT : USUAL_FLIGHT);
      const flight = Math.max(until - message.at, 0.001);
      if (speed > 0 && flight / speed < SHORTEST_FLIGHT) continue;
      const path = route(layout, message.from, message.to);
      if (!path) continue;
      let part = Math.min(1, (state.time - message.at) / flight);
      if (this.isLesson && (message.end ?? message.due) === undefined) part *= 0.16 + 0.07 * (message.id % 5); // it never arrives
      let opacity = 1;
      if (message.lost) {
        opacity = Math.min(1, 3 * (1 - part)); // a lost message fades out only near the end
        part *= 0.6;
      }
      const point = pointOn(path, part);
      this.drawn.push({ message, ...point });
      this._drawMessage(message, state.members.get(message.from), point, opacity, message === selected);
    }
  }

  _drawMessage(message, sender, { x, y }, opacity, isSelected) {
    const { context } = this;
    const { outline, isFilled, mark, sign } = shapeOf(message);
    const colours = termColours(message.term, this.isDark);
    const path = pathOf(outline);
    context.save();
    context.translate(x, y);
    context.globalAlpha = opacity;
    context.lineWidth = isSelected ? 9 : 5;
    context.strokeStyle = isSelected ? this.colours.muted : this.colours.page;
    context.stroke(path); // a margin that separates it from what is below
    context.lineWidth = 1.75;
    context.strokeStyle = opacity < 1 ? this.colours.fault : colours.strong;
    context.fillStyle = isFilled ? colours.strong : this.colours.page;
    context.fill(path);
    context.stroke(path);
    context.strokeStyle = context.fillStyle = isFilled ? colours.onStrong : colours.strong;
    if (mark) context.stroke(pathOf(mark));
    const text = sign ?? (message.entries ? entriesSign(message, sender) : "");
    if (text) {
      context.font = "700 11px 'Atkinson Hyperlegible Next', sans-serif";
      context.textAlign = "center";
      context.textBaseline = "middle";
      context.fillText(text, 0, message.type === "timeout now" ? 2 : 0.5);
    }
    context.restore();
  }

  /** The message at a point, or undefined. */
  messageAt(x, y) {
    let nearest;
    let distance = 18;
    for (const each of this.drawn) {
      const away = Math.hypot(each.x - x, each.y - y);
      if (away < distance) [nearest, distance] = [each, away];
    }
    return nearest;
  }
}

/** What a message with entries carries: the text of a single short entry, or else how many there are. */
function entriesSign({ entries: [first, last] }, sender) {
  if (last > first) return last - first < 99 ? `${last - first + 1}` : "…";
  const text = sender && sender.log.at(first)?.[1];
  return text && text.length <= 2 ? text : "";
}
