// The timeline from the start until now: the leaders, the faults, the violations, and a handle for rewinding.

import { termStyle } from "./palette.js";
import { html } from "../../web/vendor/preact.js";
import { timeText } from "./words.js";

const SPEEDS = [[10, "×10"], [4, "×4"], [1, "×1"], [0.25, "×¼"], [0.1, "×⅒"], [0.02, "×1⁄50"]];

export function Timeline({ app }) {
  const { player, history } = app;
  const { start } = history;
  const end = Math.max(player.end, start + 1);
  const place = (time) => `${(100 * (Math.min(Math.max(time, start), end) - start)) / (end - start)}%`;
  const stretch = ({ from, to = end }) => `left: ${place(from)}; width: calc(${place(to)} - ${place(from)})`;
  const text = player.follows ? `now, ${timeText(player.time)}` : `${timeText(player.time)} of ${timeText(end)}`;
  return html`
    <div class="timeline">
      <${Transport} app=${app} />
      <div class="track">
        <div class="reigns" aria-hidden="true">
          ${history.reigns.filter(({ to }) => !(to < start)).map((reign) => html`
            <i key="${reign.from}-${reign.member}" class="term" style="${termStyle(reign.term)}; ${stretch(reign)}"
              title="${reign.name} leads term ${reign.term}">
              <span>${reign.term} ${reign.name}</span>
            </i>`)}
        </div>
        <div class="faults" aria-hidden="true">
          ${history.faults.filter(({ to }) => !(to < start)).map((fault) => html`
            <i key=${fault.id} style=${stretch(fault)} title=${fault.text ?? fault.name}></i>`)}
        </div>
        ${history.violations.map((note) => html`
          <button key=${note.at} class="wrong" style="left: ${place(note.at)}" title=${note.text}
            aria-label="Violation at ${timeText(note.at)}: ${note.text}"
            onClick=${() => app.seek(note.at)}>!</button>`)}
        <input type="range" min=${start} max=${end} step="any" value=${player.time} aria-label="Time"
          aria-valuetext=${text} onInput=${(event) => app.seek(Number(event.target.value))} />
        <i class="handle" style="left: ${place(player.time)}" aria-hidden="true"></i>
      </div>
      <output aria-live="off">${text}</output>
    </div>`;
}

/** Play, stop and step.  When the page follows a live lab, these control the lab's clock, and otherwise only playback. */
function Transport({ app }) {
  const { player } = app;
  const runs = app.runs;
  return html`
    <div class="transport" role="group" aria-label="Time">
      <button onClick=${() => app.step(-1)} title="One step back (←; Shift+← for the previous main event)" aria-label="One step back">
        <${Icon} d="M6 5v14M18 6l-8 6 8 6z" />
      </button>
      <button class="main" onClick=${() => app.togglePlay()} title="${runs ? "Stop" : "Play"} (space)"
        aria-label=${runs ? "Stop" : "Play"}>
        <${Icon} d=${runs ? "M8 5v14M16 5v14" : "M7 4l13 8-13 8z"} />
      </button>
      <button onClick=${() => app.step(1)} title="One step forward (→; Shift+→ for the next main event)" aria-label="One step forward">
        <${Icon} d="M18 5v14M6 6l8 6-8 6z" />
      </button>
      <select aria-label="Speed" title="Speed" value=${String(app.speed)}
        onChange=${(event) => app.setSpeed(Number(event.target.value))}>
        ${SPEEDS.filter(([speed]) => !player.isLive || speed <= 1).map(([speed, name]) => html`
          <option key=${speed} value=${String(speed)}>${name}</option>`)}
      </select>
      ${player.isLive && !player.follows && html`
        <button class="live" onClick=${() => app.goLive()}>Back to now</button>`}
    </div>`;
}

export function Icon({ d }) {
  return html`<svg class="icon" width="24" height="24" viewBox="0 0 24 24" aria-hidden="true"><path d=${d} /></svg>`;
}
