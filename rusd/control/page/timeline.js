// The filters, the clients' lanes, the list of entries, and the selected entry.

import { html, useLayoutEffect, useMemo, useRef, useState } from "../../web/vendor/preact.js";
import { contains, readingsOf } from "./bytes.js";
import { CallFault } from "./faults.js";
import { Choice, ClientName, KeyLink, Link, QueryStatus, count, inOrder, useQuery } from "./parts.js";

export const NO_FILTER = { key: "", client: "", method: "", error: "" };

const rowHeight = () => (innerWidth < 760 ? 44 : 24); // in pixels, as in style.css
const LANE_PX = 20;
const MAX_LANES = 200;
const MAX_ERRORS = 100;
const MAX_LINKS = 3;
const TITLES = { event: "Watch event", lease: "Ended lease", action: "Test action", effect: "Effect of a fault" };
const KINDS = { write: "Writes", read: "Reads", event: "Watch events", lease: "Ended leases", action: "Test actions" };

function matcher(model, { key: text, client, method, error }) {
  const [keys, lease] = [readingsOf(text), text.replace(/^0+/, "").toLowerCase()]; // etcdctl pads lease ids
  const hasKey = (entry) =>
    entry.keys?.some((range) => keys.some((key) => range[0].includes(key) || contains(range, key))) || entry.leases?.includes(lease);
  return (entry) =>
    (!text || hasKey(entry)) &&
    (!client || entry.who?.id === client || entry.who?.lane.id === client) &&
    (!method || (entry.kind === "call" ? [entry.method, entry.access] : [entry.kind]).includes(method)) &&
    (!error || (error === "*" ? model.isTrouble(entry) : entry.error === error));
}

export function Timeline({ app }) {
  const { model, filter } = app;
  const shown = useMemo(() => model.entries.filter(matcher(model, filter)), [model.version, filter]);
  const missing = app.source.missing.reduce((sum, [after, until]) => sum + until - after, 0);
  const cut = filter.key ? model.entries.filter((entry) => entry.moreKeys).length : 0;
  const longest = Math.max(6, ...model.lanes.slice(0, MAX_LANES).map((lane) => lane.clients[0].label.length));
  return html`
    <main style="--client: ${Math.min(longest, 28) * 0.52 + 1.4}rem">
      <${Filters} app=${app} />
      <${Lanes} app=${app} shown=${shown} />
      <${Rows} app=${app} shown=${shown} />
      <p class="extent muted">
        <span id="extent">
          ${count(
            shown.reduce((sum, entry) => sum + Boolean(entry.who), 0),
            "entry",
            "entries",
          )}
          ${missing > 0 && `, ${missing.toLocaleString("en")} more to load`}
          ${model.lost > 0 && html`, <b class="problem">${model.lost.toLocaleString("en")} dropped</b>`}
        </span>
        ${model.hasLostEffects && html`<b class="problem">Older effects of faults were dropped.</b>`}
        ${cut > 0 && html`<b class="problem">Only the first keys of ${count(cut, "large entry", "large entries")} were searched.</b>`}
        ${Object.values(filter).some(Boolean) && html`
          <${Link} onClick=${() => app.set({ filter: NO_FILTER })}>Remove filters<//>`}
        ${!app.isFollowing && app.canInject && html`
          <${Link} onClick=${() => app.set({ isFollowing: true, selected: null })}>Follow new entries<//>`}
      </p>
      ${app.selected && html`<${Details} key=${app.selected.id} app=${app} entry=${app.selected} />`}
    </main>`;
}

function Filters({ app }) {
  const { model, filter } = app;
  const change = (name) => (value) => app.set({ filter: { ...filter, [name]: value } });
  const seen = (name) => [...new Set(model.entries.map((entry) => entry[name]))].filter(Boolean).sort();
  const [methods, errors] = useMemo(() => [seen("method"), seen("error")], [model.version]);
  const clients = model.lanes.slice(0, MAX_LANES).map((lane) => [lane.id, lane.label]);
  if (filter.client && !clients.some(([id]) => id === filter.client)) clients.push([filter.client, "One connection"]);
  return html`
    <div class="filters" role="search">
      <input type="search" aria-label="Filter by key" placeholder="Filter by key or lease id" value=${filter.key}
        onInput=${(event) => change("key")(event.target.value)} />
      <${Choice} label="Filter by client" value=${filter.client} onChange=${change("client")}
        options=${[["", "All clients"], ...clients]} more=${model.lanes.length - MAX_LANES} />
      <${Choice} label="Filter by method" value=${filter.method} onChange=${change("method")}
        options=${[["", "All methods"], ...Object.entries(KINDS), ...methods]} />
      <${Choice} label="Filter by error" value=${filter.error} onChange=${change("error")}
        options=${[["", "Any outcome"], ["*", "Errors and faults"], ...errors.slice(0, MAX_ERRORS)]}
        more=${errors.length - MAX_ERRORS} />
    </div>`;
}

/** A strip for each client, with a mark for each entry.  Writes are tall, and errors are red. */
function Lanes({ app, shown }) {
  const { model, selected, filter } = app;
  const canvas = useRef();
  const used = useMemo(() => new Set(shown.map((entry) => entry.who?.lane)), [shown]);
  const lanes = model.lanes.filter((lane) => used.has(lane) || lane.id === filter.client).slice(0, MAX_LANES);
  const indexes = new Map(lanes.map((lane, index) => [lane, index]));
  const laneOf = (entry) => indexes.get(entry?.who?.lane);
  const start = model.entries.find((entry) => entry.who)?.time ?? 0;
  const end = Math.max(model.entries.findLast((entry) => entry.who)?.time ?? 0, start + 0.001);
  const xOf = (entry, width) => 4 + Math.round(((entry.time - start) / (end - start)) * (width - 10));
  useLayoutEffect(() => {
    const [width, height, pen] = [canvas.current.clientWidth, lanes.length * LANE_PX, canvas.current.getContext("2d")];
    Object.assign(canvas.current, { width: width * devicePixelRatio, height: height * devicePixelRatio });
    pen.scale(devicePixelRatio, devicePixelRatio);
    const marks = new Map(); // only the most important entry of each pixel is drawn
    const sizeOf = (entry) => (model.isTrouble(entry) ? 16 : entry.access === "write" || !entry.method ? 12 : 5);
    for (const entry of shown.filter((each) => laneOf(each) >= 0)) {
      const position = laneOf(entry) * width + xOf(entry, width);
      if (!marks.has(position) || sizeOf(marks.get(position)) < sizeOf(entry)) marks.set(position, entry);
    }
    for (const entry of marks.values()) {
      pen.fillStyle = model.isTrouble(entry) ? "oklch(0.62 0.22 28)" : entry.who.lane.colour;
      pen.fillRect(xOf(entry, width) - 1, (laneOf(entry) + 0.5) * LANE_PX - sizeOf(entry) / 2, 3, sizeOf(entry));
    }
    pen.fillStyle = "gray";
    if (selected) pen.fillRect(xOf(selected, width), 0, 1, height);
  }, [shown, selected, innerWidth]);
  useLayoutEffect(() => {
    canvas.current.previousSibling.children[laneOf(selected)]?.scrollIntoView({ block: "nearest" });
  }, [selected?.id]);
  const selectNearest = ({ offsetX, offsetY, target: { clientWidth } }) => {
    const distance = (entry) => Math.abs(xOf(entry, clientWidth) - offsetX);
    const own = shown.filter((entry) => laneOf(entry) === Math.floor(offsetY / LANE_PX));
    if (own.length) app.select(own.reduce((best, entry) => (distance(entry) < distance(best) ? entry : best)));
  };
  return html`
    <div class="lanes" role="group" aria-label="Clients">
      <div>
        ${lanes.map(({ id, label, clients }) => html`
          <button key=${id} class="plain" aria-pressed=${filter.client === id}
            onClick=${() => app.set({ filter: { ...filter, client: filter.client === id ? "" : id } })}>
            <${ClientName} client=${clients[0]} label=${label} />
          </button>`)}
      </div>
      <canvas ref=${canvas} style=${{ height: lanes.length * LANE_PX }} onClick=${selectNearest}></canvas>
    </div>
    <p class="axis muted">
      <span>${lanes.length < model.lanes.length && `${lanes.length} of `}${count(model.lanes.length, "lane")}</span>
      <span>${start.toFixed(1)} s</span>
      <span>tall: a write, red: an error or a fault</span>
      <span>${end.toFixed(1)} s</span>
    </p>`;
}

/** The list of entries.  Only the visible rows exist. */
function Rows({ app, shown }) {
  const [list, rowPx] = [useRef(), rowHeight()];
  const anchor = useRef({ number: 0, scrollTop: 0 }); // the top row stays in place while older entries come and go
  const [top, setTop] = useState(0);
  const at = shown.indexOf(app.selected);
  const remember = () => {
    const { scrollTop } = list.current;
    anchor.current = { number: shown[Math.floor(scrollTop / rowPx)]?.number ?? 0, scrollTop };
    setTop(Math.floor(scrollTop / rowPx));
  };
  const scrollTo = (position) => {
    if (position !== list.current.scrollTop) list.current.scrollTop = position;
    remember();
  };
  useLayoutEffect(() => {
    const index = app.isFollowing ? -1 : shown.findIndex((entry) => entry.number >= anchor.current.number);
    scrollTo((index < 0 ? shown.length : index) * rowPx + (anchor.current.scrollTop % rowPx));
  }, [shown, app.isFollowing, app.model.summary.faults.length, app.model.summary.waiting?.length, rowPx]);
  useLayoutEffect(() => {
    const { scrollTop, clientHeight } = list.current;
    if (at >= 0) scrollTo(Math.min(Math.max(scrollTop, (at + 3) * rowPx - clientHeight), (at - 1) * rowPx));
  }, [app.selected?.id, app.filter, innerHeight]);
  const onScroll = ({ target: { scrollTop, scrollHeight, clientHeight } }) => {
    if (scrollTop === anchor.current.scrollTop) return; // the page has scrolled, not the user
    remember();
    const isFollowing = !app.selected && scrollHeight - scrollTop - clientHeight < rowPx / 2;
    if (isFollowing !== app.isFollowing) app.set({ isFollowing });
  };
  const onKeyDown = (event) => {
    const step = { ArrowUp: -1, ArrowDown: 1, PageUp: -10, PageDown: 10, Home: -Infinity, End: Infinity }[event.key];
    const entries = shown.filter((entry) => entry.who);
    if (!step || entries.length === 0) return;
    event.preventDefault();
    const from = at < 0 ? entries.length : entries.indexOf(app.selected);
    app.select(entries[Math.min(Math.max(from + step, 0), entries.length - 1)]);
  };
  const size = Math.ceil(innerHeight / rowPx);
  const first = Math.max(app.isFollowing ? shown.length - size : top - 3, 0);
  return html`
    <div class="rows" ref=${list} role="listbox" aria-label="Timeline" tabindex="0" onScroll=${onScroll} onKeyDown=${onKeyDown}
      aria-activedescendant=${at >= 0 ? `entry${app.selected.id}` : null}>
      <div style=${{ height: shown.length * rowPx, paddingTop: first * rowPx }}>
        ${shown.slice(first, first + size).map((entry) => html`<${Row} key=${entry.id} app=${app} entry=${entry} />`)}
      </div>
      ${shown.length === 0 && html`<p class="muted">${whyEmpty(app)}</p>`}
    </div>`;
}

function whyEmpty({ model, source }) {
  if (!source.hasConnected) return source.hasStopped ? "The page has received nothing." : "Loading…";
  if (model.entries.length > 0) return "No entry matches the filters.";
  return model.summary.last > 0 ? "The timeline is empty." : "No client has made a call.";
}

function Row({ app, entry }) {
  if (entry.kind === "gap")
    return html`<div class="row gap">${count(entry.count, "entry was", "entries were")} dropped here</div>`;
  return html`
    <div class="row ${entry.kind} ${entry.writes || entry.queues ? "write" : ""}" id="entry${entry.id}"
      role="option" aria-selected=${entry === app.selected}
      onClick=${() => app.select(entry)}>
      <time class="muted">${entry.time.toFixed(3)}</time>
      <${ClientName} client=${entry.who} />
      ${app.model.summary.members.length > 1 && html`<span class="member muted">${entry.member}</span>`}
      <code class="request" title=${entry.request}>${inOrder(entry.request)}</code>
      ${entry.faults && html`<span class="tag fault" title=${entry.faults.join("; ")}>fault: ${entry.faults.join("; ")}</span>`}
      <span class="outcome ${entry.error ? "problem" : "muted"}" title=${entry.outcome}>${inOrder(entry.outcome)}</span>
    </div>`;
}

function Details({ app, entry }) {
  const fetched = useQuery(app, "details", entry.details || !entry.method ? null : { number: entry.number }, entry.pending);
  const texts = entry.details ?? fetched.result;
  const titles = entry.kind === "event" ? ["Watch", "Events"] : ["Request", "Response"];
  const keys = (entry.keys ?? []).filter(([key, end]) => key && !end);
  return html`
    <section class="details" aria-label="Selected entry">
      <div class="bar">
        <h2>${entry.kind === "call" ? entry.method : TITLES[entry.kind]}</h2>
        <${Link} title="Show only this client" onClick=${() => app.set({ filter: { ...NO_FILTER, client: entry.who.id } })}>
          <${ClientName} client=${entry.who} />
        <//>
        <span class="muted">${entry.member && app.model.summary.members.length > 1 && `at ${entry.member}`}</span>
        ${keys.slice(0, MAX_LINKS).map(([key]) => html`<${KeyLink} app=${app} name=${key} />`)}
        ${keys.length > MAX_LINKS && html`
          <span class="muted">and ${entry.moreKeys && "at least "}${count(keys.length - MAX_LINKS, "more key")}</span>`}
        <${Link} isLast onClick=${() => app.set({ selected: null })}>Close<//>
      </div>
      ${entry.faults && html`<p class="problem">Injected fault: ${entry.faults.join("; ")}</p>`}
      ${entry.method && fetched.error && !texts && html`<${QueryStatus} query=${fetched} />`}
      <div class="messages">
        <div tabindex="0">
          ${entry.method && html`<h3>${titles[0]}</h3>`}
          <pre>${inOrder(texts?.request || entry.request)}</pre>
        </div>
        <div tabindex="0">
          ${entry.method && html`<h3>${titles[1]}</h3>`}
          ${(entry.error || !texts?.response) && html`<p class=${entry.error && "problem"}>${inOrder(entry.outcome)}</p>`}
          <pre>${inOrder(texts?.response)}</pre>
        </div>
      </div>
      ${entry.kind === "call" && app.canInject && html`<${CallFault} app=${app} entry=${entry} />`}
    </section>`;
}
