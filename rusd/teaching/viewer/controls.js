// The controls that affect a live lab as a whole.

import { once, rest } from "./keyboard.js";
import { nameOf } from "./model.js";
import { html, useState } from "../../web/vendor/preact.js";

const LOADS = [0, 1, 10, 100, 1000];
const LOSSES = [0, 0.05, 0.1, 0.25, 0.5];

/** The controls for writing, reading, load, message loss, and switching off a rule. */
export function Controls({ app }) {
  const { labState } = app;
  const { entry } = app.settings;
  const change = (field) => (event) => app.set({ entry: { ...app.settings.entry, [field]: event.target.value } });
  const ask = (command, form) => {
    app.ask(command, Number(app.settings.entry.member) || undefined);
    rest(form);
  };
  const hasCutLinks = app.player.state.cut.size > 0;
  return html`
    <div class="controls" role="group" aria-label="The lab">
      <form onSubmit=${(event) => { event.preventDefault(); ask("put", event.target); }}>
        <input aria-label="Key" value=${entry.key} onInput=${change("key")} size="7" required />
        <span aria-hidden="true">=</span>
        <input aria-label="Value" value=${entry.value} onInput=${change("value")} size="7" />
        <select aria-label="Which member to ask" value=${entry.member} onChange=${change("member")}>
          <option value="">at the leader</option>
          ${[...app.player.state.members.values()].map(({ id, name }) => html`
            <option key=${id} value=${String(id)}>at ${name}</option>`)}
        </select>
        <button>Write</button>
        <button type="button" onClick=${(event) => event.target.form.reportValidity() && ask("get", event.target.form)}>Read</button>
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
      ${app.breakable.length > 0 && html`<${Rules} key=${app.history.recording.cluster} app=${app} />`}
      <button disabled=${!hasCutLinks} onClick=${() => app.command("heal")}>Heal all links</button>
    </div>`;
}

/** The menu of rules.  A choice needs to be confirmed, because it deletes all data, and arrow keys choose too. */
function Rules({ app }) {
  const broken = app.labState.broken_rule ?? "";
  const [chosen, choose] = useState(null);
  const titles = app.history.recording.rules ?? {};
  const rules = app.breakable
    .map(({ breaks, rule, text }) => ({ breaks, title: titles[rule]?.title ?? text }))
    .sort((one, other) => one.title.localeCompare(other.title));
  return html`
    <div class="rules">
      <label>Without the rule
        <select value=${chosen ?? broken} onChange=${(event) => choose(event.target.value)}>
          <option value="">(all rules hold)</option>
          ${rules.map(({ breaks, title }) => html`<option key=${breaks} value=${breaks}>${title}</option>`)}
        </select>
      </label>
      <button title="Delete all data, and start again with this choice"
        onClick=${once(() => app.command("rule", { breaks: (chosen ?? broken) || null }))}>New cluster</button>
    </div>`;
}

/** The response to this page's latest write or read. */
export function Answer({ app }) {
  if (!app.request) return html`<p class="answer" role="status"></p>`;
  const { text, member, outcome, answer } = app.request;
  return html`
    <p class="answer" role="status">
      <span class="muted">${text}${member && ` at ${nameOf(app.player.state, member)}`}: </span>
      <b class=${outcome && outcome !== "ok" ? "problem" : ""}>${outcome ? answer : "no response yet"}</b>
    </p>`;
}
