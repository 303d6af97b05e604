// The details of the selected member and message, and the actions that a live lab offers for them.

import { once, rest } from "./keyboard.js";
import { isCut, leaders, nameOf } from "./model.js";
import { html } from "../../web/vendor/preact.js";
import { typeText } from "./words.js";

/** The paper's names for the message types. */
const PAPER = {
  "vote request": "RequestVote",
  vote: "RequestVote reply",
  append: "AppendEntries",
  "append answer": "AppendEntries reply",
  snapshot: "InstallSnapshot",
};

export function Details({ app }) {
  const { state } = app.player;
  const member = state.members.get(app.selection.member);
  const message = app.selection.event?.kind === "send" && app.selection.event;
  if (!member && !message) {
    return app.lab && html`
      <p class="muted">Select a member to kill it, cut it off or make it time out.
        Stop time and select a message to inspect it or drop it.</p>`;
  }
  return html`
    ${member && html`<${Member} app=${app} state=${state} member=${member} />`}
    ${message && html`<${Message} app=${app} state=${state} message=${message} />`}`;
}

function Member({ app, state, member }) {
  const [leader] = leaders(state);
  const behind = leader && leader.id !== member.id ? leader.log.last - member.log.last : 0;
  const facts = [
    ["currentTerm", member.term],
    ["votedFor", member.vote ? (member.vote === member.id ? "itself" : nameOf(state, member.vote)) : "nobody in this term"],
    ["commitIndex", member.commit],
    ["log", `${member.log.last} ${member.log.last === 1 ? "entry" : "entries"}${behind > 0 ? `, ${behind} behind` : ""}; ${member.durable} on disk`],
    ["lastApplied", member.applied],
    ["Leader", member.leader ? (member.leader === member.id ? "itself" : nameOf(state, member.leader)) : "unknown"],
  ];
  const progress = Object.entries(member.progress);
  return html`
    <section class="details" aria-label=${member.name}>
      <header>
        <h2>${member.name}</h2>
        <span class="muted">${member.state === "up" ? `${member.role}, term ${member.term}` : member.state}</span>
        ${member.client_url && html`<code class="muted" title="Its URL for clients">${member.client_url}</code>`}
        <button class="plain close" aria-label="Close" onClick=${() => app.select({ member: undefined })}>×</button>
      </header>
      <dl class="facts">${facts.map(([name, text]) => html`<dt key=${name}>${name}</dt><dd>${text}</dd>`)}</dl>
      ${progress.length > 0 && html`
        <table class=${member === leader ? "newest" : ""}>
          <thead><tr><td></td><th scope="col">nextIndex</th><th scope="col">matchIndex</th></tr></thead>
          <tbody>
            ${progress.map(([id, [next, match]]) => html`
              <tr key=${id}><th scope="row">${nameOf(state, Number(id))}</th><td>${next}</td><td>${match}</td></tr>`)}
          </tbody>
        </table>`}
      ${app.lab && html`<${Actions} app=${app} member=${member} state=${state} />`}
    </section>`;
}

function Actions({ app, member, state }) {
  const id = member.id;
  const others = [...state.members.values()].filter((other) => other.id !== id);
  const act = (command, body = { member: id }) => once(() => app.command(command, body));
  const isAlone = others.every((other) => isCut(state, id, other.id));
  const { key, value } = app.settings.entry;
  const ask = (command) => (event) => {
    app.ask(command, id);
    rest(event.target.parentElement);
  };
  return html`
    <div class="actions">
      ${member.state === "down"
        ? html`<button onClick=${act("restart")}>Restart</button>`
        : html`<button onClick=${act("kill")}>Kill</button>`}
      ${member.state === "paused" ? html`<button onClick=${act("resume")}>Resume</button>`
        : member.state === "up" && html`<button onClick=${act("pause")}>Pause</button>`}
      ${member.state === "up" && member.role !== "leader" && html`
        <button onClick=${act("timeout")} title="Start an election now, as in figure 2">Time out</button>
        ${!app.history.recording.program && html`<button onClick=${act("move_leader")}>Make it leader</button>`}`}
      ${isAlone
        ? html`<button onClick=${act("heal", {})}>Heal all links</button>`
        : html`<button onClick=${act("cut", { from: id })}>Cut off</button>`}
    </div>
    ${others.length > 0 && html`
      <div class="actions">
        <span class="muted">Cut the link to</span>
        ${others.map((other) => html`
          <button key=${other.id} disabled=${isCut(state, id, other.id)}
            onClick=${act("cut", { from: id, to: other.id })}>${other.name}</button>`)}
      </div>`}
    ${member.state !== "down" && key && html`
      <div class="actions">
        <span class="muted">Ask it to</span>
        <button onClick=${ask("put")}>write ${key}=${value}</button>
        <button onClick=${ask("get")}>read ${key}</button>
      </div>`}`;
}

function Message({ app, state, message }) {
  const isInFlight = state.messages.has(message.id);
  const fate = isInFlight ? "in flight" : state.time < message.at ? "not sent yet" : message.lost ? "lost" : "arrived";
  return html`
    <section class="details" aria-label="The message">
      <header>
        <h2>${message.name ?? PAPER[message.type] ?? typeText(message.type)}</h2>
        <span class="muted">${nameOf(state, message.from)} → ${nameOf(state, message.to)}, ${fate}</span>
        <button class="plain close" aria-label="Close" onClick=${() => app.select({ event: undefined })}>×</button>
      </header>
      <dl>
        ${Object.entries(message.fields ?? { term: message.term, content: message.text }).map(([name, value]) => html`
          <dt key=${name}>${name}</dt><dd>${String(value)}</dd>`)}
      </dl>
      ${app.lab && app.player.follows && isInFlight && html`
        <div class="actions">
          <button onClick=${() => app.command("drop_message", { id: message.id })}>Drop this message</button>
        </div>`}
    </section>`;
}
