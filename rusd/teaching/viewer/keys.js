// The keys and watches of a live lab.

import { nameOf } from "./model.js";
import { html, useEffect, useState } from "../../web/vendor/preact.js";

const MAX_ROWS = 200;
const EVERY = 700; // ms between two requests

export function Keys({ app }) {
  const [prefix, setPrefix] = useState("");
  const [found, setFound] = useState({ keys: [], watches: [] });
  useEffect(() => {
    let timer;
    let isWanted = true; // the prefix or the tab may change while a request is in flight
    const read = async () => {
      const answer = await app.lab.get(`keys?prefix=${encodeURIComponent(prefix)}`)
        .catch((error) => ({ error: error.message }));
      if (!isWanted) return;
      setFound((before) => (answer.error ? { ...before, ...answer } : answer));
      timer = setTimeout(read, EVERY);
    };
    read();
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [prefix]);
  const { keys = [], watches = [], error } = found;
  return html`
    <div class="keys">
      <label>Keys that start with <input value=${prefix} onInput=${(event) => setPrefix(event.target.value)} /></label>
      ${error && html`<p class="problem">${error}</p>`}
      ${keys.length === 0 ? html`<p class="muted">There are no such keys.</p>` : html`
        <table>
          <thead><tr><th>Key</th><th>Value</th><th>Revision</th><th>Version</th></tr></thead>
          <tbody>
            ${keys.slice(0, MAX_ROWS).map((each) => html`
              <tr key=${each.key}>
                <th scope="row">${each.key}</th><td>${each.value}</td>
                <td>${each.revision}</td><td>${each.version}${each.lease ? ` (lease ${each.lease})` : ""}</td>
              </tr>`)}
          </tbody>
        </table>`}
      ${keys.length > MAX_ROWS && html`<p class="muted">There are more keys. Type a longer prefix.</p>`}
      <h3>Watches</h3>
      ${watches.length === 0 ? html`<p class="muted">There are none. Try <code>etcdctl watch --prefix ""</code>.</p>` : html`
        <ul>
          ${watches.map((watch, place) => html`
            <li key=${place}>
              <code>${watch.range}</code> at ${nameOf(app.player.state, watch.member)}: ${watch.events}${" "}
              ${watch.events === 1 ? "event" : "events"}
            </li>`)}
        </ul>`}
    </div>`;
}
