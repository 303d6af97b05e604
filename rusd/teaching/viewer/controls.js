// The controls that affect a live lab as a whole.

import { nameOf } from "./model.js";
import { html } from "../../web/vendor/preact.js";

const LOADS = [0, 1, 10, 100, 1000];
const LOSSES = [0, 0.05, 0.1, 0.25, 0.5];

/** The controls for writing, reading, load, message loss, and switching off a rule. */
export function Controls({ app }) {
  const { labState } = app;
  const { entry } = app.settings;
  const change = (field) => (event) => app.set({ entry: { ...app.settings.entry, [field]: event.target.value } });
  const ask = (command) => app.ask(command, Number(app.settings.entry.member) || undefined);
  const titles = app.history.recording.rules ?? {};
  const rules = (labState.rules ?? [])
    .map(({ breaks, rule, text }) => ({ breaks, title: titles[rule]?.title ?? text }))
    .sort((one, other) => one.title.localeCompare(other.title));
  const hasCutLinks = app.player.state.cut.size > 0;
  return html`
    <div class="controls" role="group" aria-label="The lab">
      <form onSubmit=${(event) => { event.preventDefault(); ask("put"); }}>
        <input aria-label="Key" value=${entry.key} onInput=${change("key")} size="7" required />
        <span aria-hidden="true">=</span>
        <input aria-label="Value" value=${entry.value} onInput=${change("value")} size="7" />
        <select aria-label="Which member to ask" value=${entry.member} onChange=${change("member")}>
          <option value="">at the leader</option>
          ${[...app.player.state.members.values()].map(({ id, name }) => html`
            <option key=${id} value=${String(id)}>at ${name}</option>`)}
        </select>
        <button>Write</button>
        <button type="button" onClick=${(event) => event.target.form.reportValidity() && ask("get")}>Read</button>
      </form>
      <label>Writes/s
        <select value=${String(labState.load ?? 0)}
          onChange=${(event) => app.command("load", { writes_per_second: Number(event.target.value) })}>
          ${LOADS.map((load) => html`<option key=${load} value=${String(load)}>${load || "none"}</option>`)}
        </select>
      </label>
      <label>Lost messages
        <select value=${String(labState.drop ?? 0)}
          onChange=${(event) => app.command("drop", { share: Number(event.target.value) })}>
          ${LOSSES.map((share) => html`<option key=${share} value=${String(share)}>${share ? `${100 * share} %` : "none"}</option>`)}
        </select>
      </label>
      ${rules.length > 0 && html`
        <label>Without the rule
          <select value=${labState.broken_rule ?? ""} onChange=${(event) => app.command("rule", { breaks: event.target.value || null })}>
            <option value="">(all rules hold)</option>
            ${rules.map(({ breaks, title }) => html`<option key=${breaks} value=${breaks}>${title}</option>`)}
          </select>
        </label>`}
      <button disabled=${!hasCutLinks} onClick=${() => app.command("heal")}>Heal all links</button>
    </div>`;
}

/** The response to this page's latest write or read.  A slow response arrives as an event instead. */
export function Answer({ app }) {
  const { request } = app;
  if (!request) return html`<p class="answer" role="status"></p>`;
  if (request.isPending && !request.call) {
    request.call = app.history.calls.find((call) => call.id > request.after && call.method === request.method
      && call.client !== "load" && (!request.member || call.member === request.member));
  }
  const { answer, outcome } = request.call ?? request;
  const where = request.member ? nameOf(app.player.state, request.member) : "the leader";
  return html`
    <p class="answer" role="status">
      <span class="muted">${request.text} at ${where}: </span>
      <b class=${outcome && outcome !== "ok" ? "problem" : ""}>${outcome ? answer : "no response yet"}</b>
    </p>`;
}
