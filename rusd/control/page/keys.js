// The keys by prefix, and a key's history.

import { html, useLayoutEffect, useMemo, useRef, useState } from "../../web/vendor/preact.js";
import { folderOf, parseKey, showKey } from "./bytes.js";
import { ExpireButton } from "./faults.js";
import { writesKey, writtenKeys } from "./model.js";
import { ClientName, KeyLink, Link, QueryStatus, count, inOrder, useQuery } from "./parts.js";
import { NO_FILTER } from "./timeline.js";

const MAX_WRITTEN = 30; // as in keys.py
const MAX_WRITES = 50;

export function Keys({ app }) {
  if (app.key !== null) return html`<${History} key=${app.key} app=${app} name=${app.key} />`;
  const { selected, model, prefix } = app;
  // A call that failed has no revision, so it gets the highest one before it.  A lock's revision may be much later.
  const earlier = () => model.entries.filter((entry) => entry.number < selected.number && !entry.queues);
  const revision = selected ? (selected.revision ?? Math.max(0, ...earlier().map((entry) => entry.revision ?? 0))) : 0;
  return html`
    <div class="bar">
      <input type="search" aria-label="Prefix" placeholder="Keys with the prefix…" value=${prefix}
        onInput=${(event) => app.showPrefix(event.target.value)} />
      <button aria-disabled=${!prefix} onClick=${() => prefix && app.showPrefix(folderOf(prefix.slice(0, -1)))}>Up</button>
    </div>
    <p class="note bar">
      ${revision ? html`<b>As of revision ${revision}</b>` : "The latest keys. Click one for its history."}
      ${revision > 0 && html`<${Link} isLast onClick=${() => app.set({ selected: null })}>Show the latest<//>`}
    </p>
    <${Listing} key=${prefix} app=${app} prefix=${parseKey(prefix)} revision=${revision} />`;
}

function Listing({ app, prefix, revision }) {
  const [{ starts }, setStarts] = [app, (starts) => app.set({ starts })];
  const written = () => ({ written: recentlyWritten(app.model.entries, prefix, revision || Infinity) });
  const query = useQuery(app, "keys", { prefix, start: starts.at(-1), revision }, revision || app.model.summary.now, written);
  const { items = [], deleted = [], next, moreDeleted, isPartial } = query.result ?? {};
  const isWhole = !next && starts.length === 1 && !isPartial;
  const skip = folderOf(prefix).length;
  const closed = useRef();
  const itemRef = (item) => (item.key === app.closedKey ? closed : null);
  useLayoutEffect(() => {
    if (!query.result || app.closedKey === null) return;
    closed.current?.querySelector("button").focus();
    app.closedKey = null;
  }, [Boolean(query.result)]);
  // Several clients of a library may share a connection, and then only their leases differ.
  const queued = items.filter((item) => Number.isInteger(item.ahead));
  const queuer = (item) => app.model.causeOf(item.key, item)?.who;
  const sharesClient = (item) =>
    queued.includes(item) && queued.some((other) => other !== item && folderOf(other.key) === folderOf(item.key) && queuer(other) === queuer(item));
  const folderItem = (item) => html`
    <li key=${`/${item.key}`} class="bar">
      <${Link} onClick=${() => app.showPrefix(showKey(item.key))}>
        <code><b>${inOrder(showKey(item.key.slice(skip)))}</b></code>
      <//>
      <span class="muted last">${count(item.count, "key")}</span>
    </li>`;
  const keyItem = (item) => html`
    <li key=${`=${item.key}`} ref=${itemRef(item)}>
      <div class="bar">
        <${KeyLink} app=${app} name=${item.key} skip=${skip} />
        ${item.lease && html`<${LeaseTag} app=${app} item=${item} />`}
      </div>
      <div class="bar single">
        <code class="value">${inOrder(item.value)}</code>
        <${Cause} app=${app} name=${item.key} change=${item} suffix=${sharesClient(item) && `, lease ${item.lease.replace(/^.+(.{6})$/, "…$1")}`} />
      </div>
    </li>`;
  return html`
    <${QueryStatus} query=${query} />
    ${isPartial && html`<p class="note">Keys may be missing, because the file has only part of the history.</p>`}
    ${query.result && isWhole && items.length === 0 && html`<p class="muted">There are no ${prefix && "such "}keys.</p>`}
    <ul class="items">${items.map((item) => (item.count ? folderItem(item) : keyItem(item)))}</ul>
    <div class="bar">
      ${starts.length > 1 && html`<button onClick=${() => setStarts(starts.slice(0, -1))}>Previous</button>`}
      ${next && html`<button onClick=${() => setStarts([...starts, next])}>Next</button>`}
    </div>
    ${deleted.length > 0 && html`
      <h3>Deleted keys</h3>
      <ul class="items">
        ${deleted.toSorted((a, b) => (a.key < b.key ? -1 : 1)).map((item) => html`
          <li key=${item.key} class="bar" ref=${itemRef(item)}>
            <${KeyLink} app=${app} name=${item.key} skip=${skip} />
            <${Cause} app=${app} name=${item.key} change=${item} />
          </li>`)}
      </ul>`}
    ${moreDeleted && html`<p class="muted">More keys may have been deleted. Type a longer prefix to see them.</p>`}`;
}

function recentlyWritten(entries, prefix, revision) {
  const keys = new Set();
  for (let index = entries.length - 1; index >= 0 && keys.size <= MAX_WRITTEN; index--) {
    if (!(entries[index].revision <= revision)) continue;
    for (const key of writtenKeys(entries[index])) if (key.startsWith(prefix)) keys.add(key);
  }
  return [...keys];
}

/** Says whether a key has a lease, or where it is in the queue of a lock or an election (see keys.py). */
function LeaseTag({ app, item }) {
  const cause = app.model.causeOf(item.key, item);
  const position = cause?.method === "KV/Put" ? -1 : (item.ahead ?? -1); // some registries have such names too
  const reason = position > 0 ? `, behind ${count(position, "older key")} under ${showKey(folderOf(item.key), 300)}` : "";
  const text = position < 0 ? "leased" : position === 0 ? "holds the lock or leads" : `waiting, no. ${position}`;
  return html`
    <span class="tag last ${position === 0 ? "strong" : ""}" title="lease ${item.lease}${reason}">
      ${position >= 0 && !cause && "probably "}${text}
    </span>`;
}

/** Who made a change.  A click selects that entry. */
function Cause({ app, name, change, otherwise, suffix, entry = app.model.causeOf(name, change) }) {
  if (!entry) return otherwise && html`<span class="muted last">${otherwise}</span>`;
  const doubt = entry.mayWrite ? "perhaps " : entry.unsure && app.model.isProxied && "probably ";
  const how = entry.method === "Lease/LeaseRevoke" ? "lease revoked " : entry.leftQueue && !change.version ? "given up " : doubt;
  const ended = entry.revision === change.revision ? "its lease ended" : "probably, its lease ended";
  return html`
    <${Link} isLast onClick=${() => app.set({ selected: entry, isFollowing: false, filter: NO_FILTER })}>
      ${entry.kind === "lease" ? ended : html`
        ${how}by <${ClientName} client=${entry.who} />${suffix}`}
    <//>`;
}

function History({ app, name }) {
  const [from, setFrom] = useState(0);
  const wrote = (entry) => entry.queues?.includes(name) || writesKey(entry, name);
  const isHint = (entry) => entry.revision <= (from || Infinity) && wrote(entry);
  const hints = () => ({
    hints: app.model.entries
      .filter(isHint)
      .map((entry) => entry.revision)
      .slice(-100),
  });
  const query = useQuery(app, "history", { key: name, revision: from }, from || app.model.summary.now, hints);
  const { changes = [], end } = query.result ?? {};
  // The timeline may still have the writes that the history lacks.
  const isCut = end === "compacted" || (end === "more" && app.saved) || (query.error && !query.result);
  const oldest = changes.at(-1)?.revision ?? (from || Infinity);
  const writes = isCut ? app.model.entries.filter((entry) => entry.revision < oldest && wrote(entry)).reverse() : [];
  const lease = !from && changes[0]?.version > 0 && changes[0].lease;
  return html`
    <h2><code>${inOrder(showKey(name, 1000))}</code></h2>
    <div class="bar">
      <button ref=${focusOnce} onClick=${() => app.set({ key: null, closedKey: name })}>← Keys</button>
      <button onClick=${() => app.set({ filter: { ...NO_FILTER, key: showKey(name) } })}>Show its calls</button>
      ${lease && html`<${ExpireButton} app=${app} id=${lease} keys=${[name]} text="Expire its lease" />`}
    </div>
    <${QueryStatus} query=${query} />
    <ol class="items">
      ${changes.map((change, index) => html`
        <li key=${change.revision}>
          <div class="bar">
            <b class=${!change.version && "problem"}>${["Deleted", "Created"][change.version] ?? "Changed"}</b>
            <span class="muted">revision ${change.revision}</span>
            <${Cause} app=${app} name=${name} change=${change} otherwise="writer not in the timeline" />
          </div>
          ${change.version > 0 && html`<${Change} change=${change} before=${change.version > 1 && changes[index + 1]} />`}
        </li>`)}
    </ol>
    ${query.result && changes.length + writes.length === 0 && html`<p class="muted">No change to this key is known.</p>`}
    ${end === "compacted" && html`<p class="note">The history was compacted, so older changes may be missing.</p>`}
    ${end === "more" && app.saved && html`<p class="note">Older changes are not in this file.</p>`}
    ${end === "" && app.model.isProxied && html`<p class="muted">With a real etcd, older changes may be missing.</p>`}
    ${writes.length > 0 && html`
      <h3>${changes.length > 0 ? "Older writes" : "Writes"} in the timeline</h3>
      <ol class="items">
        ${writes.slice(0, MAX_WRITES).map((entry) => html`
          <li key=${entry.id} class="bar">
            <code>${inOrder(entry.request)}</code><${Cause} app=${app} entry=${entry} change=${entry} />
          </li>`)}
      </ol>`}
    ${writes.length > MAX_WRITES && html`
      <p class="muted">and ${count(writes.length - MAX_WRITES, "older write")}. "Show its calls" lists them all.</p>`}
    <div class="bar">
      ${from > 0 && html`<button onClick=${() => setFrom(0)}>Newest</button>`}
      ${end === "more" && !app.saved && html`<button onClick=${() => setFrom(changes.at(-1).revision)}>Older</button>`}
    </div>`;
}

const focusOnce = (element) => element?.focus(); // because the link that had the focus is gone

function Change({ change, before }) {
  const lines = useMemo(
    () => before?.text && diff(before.text.split("\n"), change.text.split("\n")),
    [change.text, before?.text],
  );
  const whole = html`<pre>${inOrder(change.text ?? change.value)}</pre>`;
  return html`
    ${change.lease !== (before?.lease ?? "") && html`
      <p class="muted">${change.lease ? `with lease ${change.lease}` : "no longer leased"}</p>`}
    ${lines?.length === 0 && html`<p class="muted">No visible change to the value.</p>`}
    ${lines ? html`<pre>${lines}</pre>${(lines.length !== 2 || change.text.includes("\n")) && html`
      <details><summary>Whole value</summary>${whole}</details>`}` : whole}`;
}

/** Return the removed and the added lines.  This is greedy, so the result is correct but not always minimal. */
function diff(old, lines) {
  const changed = [];
  for (let i = 0, j = 0; i < old.length || j < lines.length;) {
    const [inNew, inOld] = [lines.indexOf(old[i], j) - j, old.indexOf(lines[j], i) - i];
    if (inNew === 0) [i, j] = [i + 1, j + 1];
    else if (i < old.length && (inNew < 0 || (inOld > 0 && inOld <= inNew))) changed.push(html`<del>− ${inOrder(old[i++])}</del>`);
    else changed.push(html`<ins>+ ${inOrder(lines[j++])}</ins>`);
  }
  return changed;
}
