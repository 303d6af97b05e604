// The open watches and leases.

import { html } from "../../web/vendor/preact.js";
import { contains, selecting, showRange } from "./bytes.js";
import { ExpireButton } from "./faults.js";
import { ActionButton, ClientName, KeyLink, Link, QueryStatus, count, inOrder } from "./parts.js";
import { NO_FILTER } from "./timeline.js";

const PAGE_SIZE = 100;

function List({ app, query, items = query.result?.items, children }) {
  const skip = app.skipped[app.tab];
  const move = (step) => () => app.set({ skipped: { ...app.skipped, [app.tab]: skip + step } });
  return html`
    <${QueryStatus} query=${query} />
    ${app.saved && html`
      <p class="note">As they were when the page was saved.${query.result?.hasMore && " The file has only some of them."}</p>`}
    ${query.result?.total === 0 && html`<p class="muted">There are no ${app.tab.toLowerCase()}.</p>`}
    <ul class="items">${items?.map(children)}</ul>
    <div class="bar">
      ${skip > 0 && html`<button onClick=${move(-PAGE_SIZE)}>Previous</button>`}
      ${query.result?.hasMore && !app.saved && html`<button onClick=${move(PAGE_SIZE)}>Next</button>`}
    </div>`;
}

export function Watches({ app, query }) {
  const { model } = app;
  // A program that leaks HTTP watches has a connection for each.
  const nameOf = (watch) => JSON.stringify([watch.client || model.clientOf(watch).program || watch.connection, watch.keys]);
  const items = [...Map.groupBy(query.result?.items ?? [], nameOf).values()]
    .flatMap((group) => group.map((watch) => ({ ...watch, copies: group.reduce((sum, each) => sum + each.count, 0) })))
    .sort((a, b) => b.copies - a.copies);
  return html`
    <${List} app=${app} query=${query} items=${items}>${(watch) => html`
      <li key=${watch.id}>
        <div class="bar">
          <code>${inOrder(showRange(watch.keys))}</code>
          ${watch.copies > 1 && html`
            <span class="tag strong" title="This client watches the same keys several times.">
              ${watch.count < watch.copies && `${watch.count} of `}${watch.copies} watches
            </span>`}
          ${app.canInject && html`
            <${ActionButton} isLast title="End this watch's stream with an error. Other watches on that stream end too."
              onClick=${() => app.inject("break_watches", selectingWatch(watch, query.result))}>Break<//>`}
        </div>
        <div class="bar">
          <${ClientName} client=${model.clientOf(watch)} />
          <span class="muted">
            ${model.summary.members.length > 1 && `at ${watch.member}, `}
            open for ${Math.max(model.summary.now - watch.time, 0).toFixed(0)} s, ${count(watch.events, "event")}
          </span>
        </div>
      </li>`}<//>`;
}

/** Select a watch by its keys if that hits no other connection, because its id differs in each run of a test. */
function selectingWatch(watch, { items, total }) {
  const overlaps = (other) => contains(other.keys, watch.keys[0]) || contains(watch.keys, other.keys[0]);
  const isAlsoHit = (other) => other.connection !== watch.connection && (!watch.client || other.client === watch.client) && overlaps(other);
  const isComplete = items.reduce((sum, each) => sum + each.count, 0) === total;
  return isComplete && !items.some(isAlsoHit) ? { ...selecting(watch.keys), client: watch.client || null } : { watch: watch.id };
}

export function Leases({ app, query }) {
  return html`
    <${List} app=${app} query=${query}>${(lease) => {
      const holder = app.model.holderOf(lease);
      return html`
        <li key=${lease.id}>
          <div class="bar">
            <${Link} title="Show its calls" onClick=${() => app.set({ filter: { ...NO_FILTER, key: lease.id } })}>
              <code>${lease.id}</code><//>
            <span>${lease.ttl ?? "?"} of ${lease.granted} s left</span>
            <${ExpireButton} app=${app} id=${lease.id} keys=${lease.keys} text="Expire" />
          </div>
          ${holder ? html`<${ClientName} client=${holder} />` : html`<span class="muted">Its client is not in the timeline.</span>`}
          ${lease.keys.map((key) => html`<div><${KeyLink} app=${app} name=${key} /></div>`)}
          ${lease.count > lease.keys.length && html`
            <p class="muted">and ${count(lease.count - lease.keys.length, "more key")}</p>`}
        </li>`;
    }}<//>`;
}
