// The event list: a sentence for each event, with the rule that explains it.

import { MAX_PENDING } from "./model.js";
import { html, useLayoutEffect, useRef } from "../../web/vendor/preact.js";
import { ALL, MAIN, MESSAGES, describe, grouped, legible, timeText } from "./words.js";

const LEVELS = [[MAIN, "Main events"], [MESSAGES, "With messages"], [ALL, "Everything"]];
const MAX_LINES = 80;
const BUSY = 1000; // ms for which the page says that the lab has omitted events

export function Events({ app }) {
  const { history, player, selection } = app;
  const level = app.settings.level;
  const isParagraph = ({ event }) => history.recording.source === "lesson" && event.level === "info";
  const latest = history.linesAt(player.time, level, MAX_LINES + 1);
  const past = latest.slice(-MAX_LINES)
    .filter((line) => !(isParagraph(line) && line.event === player.state.caption)) // it is right above the list
    .map((line) => (isParagraph(line) ? { ...line, tone: "note paragraph" } : line));
  const lines = grouped(past, player.state.members.size).reverse();
  // An open line stays at the end of the list when newer ones have displaced it.
  const open = selection.line;
  if (open?.at <= player.time && !lines.some(({ number }) => number === open.number)) lines.push(open);
  return html`
    <div class="events">
      <select aria-label="Which events" value=${String(level)}
        onChange=${(event) => app.set({ level: Number(event.target.value) })}>
        ${LEVELS.map(([value, text]) => html`<option key=${value} value=${String(value)}>${text}</option>`)}
      </select>
      <${InFlight} app=${app} />
      ${Math.abs(player.time - app.omittedAt) < BUSY && html`
        <p class="muted">The cluster is so busy that some messages are not shown.</p>`}
      ${lines.length === 0 && !history.isPartial && html`<p class="muted">Nothing has happened yet.</p>`}
      <ol tabindex="-1">
        ${lines.map((line) => html`
          <${Line} key=${line.number} app=${app} line=${line}
            isSelected=${open ? open.number === line.number : selection.event === line.event} />`)}
      </ol>
      ${latest.length > MAX_LINES ? html`<p class="muted">Earlier events are not shown.</p>`
        : history.isPartial && html`<p class="muted">Some earlier events are not shown.</p>`}
    </div>`;
}

/** Lists the messages in flight while time is stopped, for keyboard and screen reader users. */
function InFlight({ app }) {
  const { state } = app.player;
  const messages = [...state.messages.values()].filter((message) => message.text);
  if (app.runs || messages.length === 0) return null;
  const single = messages.flatMap((message) => describe(state, message));
  const lines = app.lab ? single : grouped(single, state.members.size); // in a lab, each one can be dropped
  return html`
    <h3>In flight: ${state.messages.size < MAX_PENDING ? messages.length : `the latest ${messages.length}`}</h3>
    <ul aria-label="In flight" tabindex="-1">
      ${lines.map((line) => html`
        <li key=${line.event.id} class=${app.selection.event === line.event ? "selected" : ""}>
          <button class="plain" onClick=${() => app.select({ event: line.event })}>
            <time></time><span><b>${line.who.join(" → ")}</b> ${legible(line.text)}</span>
          </button>
        </li>`)}
    </ul>
    <h3>So far</h3>`;
}

function Line({ app, line, isSelected }) {
  const { at, who, text, rule, tone, event } = line;
  const known = app.history.recording.rules?.[rule];
  const item = useRef();
  useLayoutEffect(() => {
    if (isSelected) item.current.scrollIntoView({ block: "nearest" });
  }, [isSelected]);
  return html`
    <li ref=${item} class=${[tone, isSelected && "selected"].filter(Boolean).join(" ")}>
      <button class="plain" aria-expanded=${isSelected}
        onClick=${() => app.select(isSelected ? { event: undefined } : { event, line })}>
        <time>${timeText(at)}</time>
        <span>${who.length > 0 && html`<b>${who.join(" → ")}</b> `}${legible(text)}</span>
        ${known && html`<small>${isOfThesis(known.paper) && "thesis "}${known.paper?.split(",")[0] ?? "rule"}</small>`}
      </button>
      ${isSelected && html`
        <div class="more">
          ${known && html`<${Rule} app=${app} rule=${known} />`}
          <button onClick=${() => app.seek(at)}>Go to this moment</button>
        </div>`}
    </li>`;
}

/** A rule of Raft: what it says, where to read about it, and the method that implements it. */
export function Rule({ app, rule }) {
  const place = `${rule.file}${rule.line ? `:${rule.line}` : ""}`;
  const code = `code/${rule.file}#L${rule.line}`;
  return html`
    <section class="rule">
      <h3>${rule.title}</h3>
      <p>${rule.text}</p>
      <dl>
        ${rule.paper && html`<dt>Read</dt><dd><a href=${sourceOf(rule.paper)} target="_blank">${sourceText(rule.paper)}</a></dd>`}
        <dt>Code</dt>
        <dd><code>${rule.method}</code> in ${app.lab ? html`<a href=${code} target="_blank">${place}</a>` : place}</dd>
        ${rule.lesson && html`<dt>Lesson</dt><dd><code>rusd learn ${rule.lesson}</code></dd>`}
      </dl>
    </section>`;
}

/** A number without "§" is a section of Ongaro's thesis. */
function isOfThesis(paper) {
  return /^\d/.test(paper);
}

function sourceOf(paper) {
  return isOfThesis(paper) ? "https://github.com/ongardie/dissertation" : "https://raft.github.io/raft.pdf";
}

function sourceText(paper) {
  return isOfThesis(paper) ? `Ongaro's thesis, ${paper}` : `The Raft paper, ${paper}`;
}
