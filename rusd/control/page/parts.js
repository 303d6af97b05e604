// Small parts that several panels use.

import { html, useEffect, useRef, useState } from "../../web/vendor/preact.js";
import { showKey } from "./bytes.js";

export const count = (number, noun, plural = `${noun}s`) => `${number.toLocaleString("en")} ${number === 1 ? noun : plural}`;

const RIGHT_TO_LEFT = String.raw`[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]`;
const PHRASE = new RegExp(String.raw`(${RIGHT_TO_LEFT}(?:[ \u200c]?${RIGHT_TO_LEFT})*)`, "gu");

/**
 * Return a client's text for display.  Each Hebrew or Arabic phrase is isolated, and direction marks are escaped.
 * Otherwise the browser would show `KEY = VALUE` as `VALUE = KEY`.
 */
export const inOrder = (text = "") =>
  text
    .replace(/\p{Bidi_Control}/gu, (mark) => `\\u${mark.charCodeAt(0).toString(16).padStart(4, "0")}`)
    .split(PHRASE)
    .map((part, index) => (index % 2 ? html`<bdi>${part}</bdi>` : part));

/**
 * Return {result, error} for a query, which is repeated when `trigger` changes.
 *
 * A slow query is repeated less often, so that the page takes only a small share of the server's time.
 * `extras` returns arguments that don't make it a different query.
 */
export function useQuery(app, name, body, trigger, extras = () => ({})) {
  const id = JSON.stringify(body);
  const [state, setState] = useState({});
  const latest = useRef();
  latest.current = { trigger, extras };
  useEffect(() => {
    let [timer, isWanted, done, shown] = [0, true, NaN, ""];
    const read = async () => {
      const [began, { trigger, extras }] = [performance.now(), latest.current];
      if (trigger !== done) {
        const found = await app.source.query(name, { ...body, ...extras() }).then(
          (result) => ({ result }),
          (error) => ({ error }),
        );
        if (!isWanted) return;
        if (!found.error) done = trigger;
        const text = JSON.stringify([found.result, found.error?.message]);
        if (text !== shown) setState((before) => ({ id, result: before.id === id ? before.result : found.error?.result, ...found }));
        shown = text;
      }
      if (app.canInject)
        timer = setTimeout(() => app.canInject && read(), Math.min(500 + 10 * (performance.now() - began), 10_000));
    };
    if (body) read();
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [id, app.refreshes]);
  return state.id === id ? state : {};
}

/** Why a query has no result, or an outdated one. */
export function QueryStatus({ query: { result, error } }) {
  if (!error) return !result && html`<p class="muted">Loading…</p>`;
  const reason = error instanceof TypeError ? "the server has stopped" : error.message.replace(/^etcdserver: (mvcc: )?/, "");
  return html`<p class="note">${result ? "Not up to date" : "Not available"}: ${reason}.</p>`;
}

export const ClientName = ({ client, label = client.label }) =>
  html`<span class="client" title=${[label, client.name ? "" : client.peer, client.agent].filter(Boolean).join("\n")}>
    <i style=${{ background: client.lane?.colour }}></i>${inOrder(label)}</span>`;

export const Link = ({ isLast, ...rest }) => html`<button class="plain link ${isLast ? "last" : ""}" ...${rest} />`;

/**
 * A button that sends a request once, despite a double click, a key that is held down, or a slow response.
 *
 * It also ignores a second click whose first click hit another button, because buttons move after a fault.
 * With `isOff` it does nothing, but keeps the focus.
 */
export function ActionButton({ onClick, isLast, isOff, ...rest }) {
  const isBusy = useRef(false);
  const act = async (event) => {
    if (isOff || isBusy.current || event.detail > 1) return;
    isBusy.current = true;
    try {
      await onClick();
    } finally {
      isBusy.current = false;
    }
  };
  return html`
    <button class=${isLast ? "last" : ""} aria-disabled=${Boolean(isOff)} onClick=${act}
      onKeyDown=${(event) => event.repeat && event.key === "Enter" && event.preventDefault()} ...${rest} />`;
}

export function KeyLink({ app, name, skip = 0 }) {
  const text = showKey(name.slice(skip) || name, 300);
  return html`<${Link} onClick=${() => app.set({ tab: "Keys", key: name })}><code>${inOrder(text)}</code><//>`;
}

/** A labelled menu.  `options` are pairs of a value and its text, or plain texts.  `more` is how many it leaves out. */
export function Choice({ label, value, options, more, onChange }) {
  return html`
    <select aria-label=${label} value=${value} onChange=${(event) => onChange(event.target.value)}>
      ${options.map((each) => (Array.isArray(each) ? each : [each, each])).map(([id, text]) => html`
        <option key=${id} value=${id}>${text.replace(PHRASE, "\u2067$1\u2069")}</option>`)}
      ${more > 0 && html`<option disabled>and ${more.toLocaleString("en")} more</option>`}
    </select>`;
}
