// The keys and watches of a live lab.

import { nameOf } from "./model.js";
import { html, useEffect, useState } from "../../web/vendor/preact.js";

const EVERY = 700; // ms between two requests

export function Keys({ app }) {
  const [prefix, setPrefix] = useState("");
  const [found, setFound] = useState(null);
  useEffect(() => {
    let timer;
    let isWanted = true; // the prefix or the tab may change while a request is in flight
    const read = async () => {
      const answer = await app.lab.get(`keys?prefix=${encodeURIComponent(prefix)}`)
        .catch((error) => ({ error: error.message }));
      if (!isWanted) return;
      setFound(answer);
      timer = setTimeout(read, EVERY);
    };
    read();
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [prefix]);
  return html`
    <div class="keys">
      <label>Keys that start with <input value=${prefix} onInput=${(event) => setPrefix(event.target.value)} /></label>
      ${found?.error ? html`<p class="problem">${found.error}</p>` : found && html`<${Found} app=${app} ...${found} />`}
    </div>`;
}

/** Which member was asked, and how many of its keys are listed. */
function summary(name, listed, count) {
  if (count === 0) return `${name} has no such keys now.`;
  if (listed < count) return `${name} has ${count} such keys now. Only the first ${listed} are listed: type a longer prefix.`;
  return `${name} has ${count} such ${count === 1 ? "key" : "keys"} now.`;
}

function Found({ app, member, keys, count, watches }) {
  return html`
    <p class="muted">
      ${member ? summary(nameOf(app.player.state, member), keys.length, count) : "No member can be asked, because none serves clients."}
    </p>
    ${keys.length > 0 && html`
      <table>
        <thead><tr><th>Key</th><th>Value</th><th>Revision</th><th>Version</th></tr></thead>
        <tbody>
          ${keys.map((each) => html`
            <tr key=${each.key}>
              <th scope="row">${each.key}</th><td>${each.value}</td>
              <td>${each.revision}</td><td>${each.version}${each.lease ? ` (lease ${each.lease})` : ""}</td>
            </tr>`)}
        </tbody>
      </table>`}
    <h3>Watches</h3>
    ${watches.length === 0 ? html`<p class="muted">There are none. Try <code>etcdctl watch --prefix ""</code>.</p>` : html`
      <ul>
        ${watches.map((watch, place) => html`
          <li key=${place}>
            <code>${watch.range}</code> at ${nameOf(app.player.state, watch.member)}: ${watch.events}${" "}
            ${watch.events === 1 ? "event" : "events"}
          </li>`)}
      </ul>`}`;
}
