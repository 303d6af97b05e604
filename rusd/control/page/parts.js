// Small parts that several panels use.

import { html, useEffect, useRef, useState } from "../../web/vendor/preact.js";
import { showKey } from "./bytes.js";

export const count = (number, noun, plural = `${noun}s`) => `${number.toLocaleString("en")} ${number === 1 ? noun : plural}`;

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
    <i style=${{ background: client.lane?.colour }}></i>${label}</span>`;

export const Link = ({ isLast, ...rest }) => html`<button class="plain link ${isLast ? "last" : ""}" ...${rest} />`;

/** A button that ignores the second click of a double click, because another item may have moved under it. */
export const FaultButton = ({ onClick, ...rest }) =>
  html`<button class="last" onClick=${(event) => event.detail < 2 && onClick()} ...${rest} />`;

export function KeyLink({ app, name, skip = 0 }) {
  const text = showKey(name.slice(skip) || name, 300);
  return html`<${Link} onClick=${() => app.set({ tab: "Keys", key: name })}><code>${text}</code><//>`;
}

/** A labelled menu.  `options` are pairs of a value and its text, or plain texts. */
export function Choice({ label, value, options, onChange }) {
  return html`
    <select aria-label=${label} value=${value} onChange=${(event) => onChange(event.target.value)}>
      ${options.map((each) => (Array.isArray(each) ? each : [each, each])).map(([id, text]) => html`
        <option key=${id} value=${id}>${text}</option>`)}
    </select>`;
}
