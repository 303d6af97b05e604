// The logs of all members, one below the other, so that equal indexes are in one column.

import { blamed, leaders } from "./model.js";
import { termStyle } from "./palette.js";
import { html, useLayoutEffect, useRef, useState } from "../../web/vendor/preact.js";

const FAST = 30; // entries per second of real time, above which individual entries are unreadable
const SLOW = 8;
const MIN_COLUMNS = 8; // columns, even if the logs are shorter
const NARROW = 54; // px, the width of a column with a short text
const NARROWEST = 30; // px, enough for a term and one letter
const WIDE = 122;
const PROGRESS = 76; // px, the width of the columns nextIndex and matchIndex
const SETUP = 64; // px, the width of the column that stands for a cluster's first entries
const BAR_ENTRIES = 1000;

export function Logs({ app }) {
  const { state } = app.player;
  const box = useRef();
  const [width, setWidth] = useState(0);
  const [wantedBack, setBack] = useState(null); // how many entries the reader has gone back
  const speed = useRef({ isFast: false, last: 0, real: 0 });
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([{ contentRect }]) => setWidth(contentRect.width));
    observer.observe(box.current);
    return () => observer.disconnect();
  }, []);

  const members = [...state.members.values()];
  const last = Math.max(0, ...members.map((member) => member.log.last));
  const isFast = measure(speed.current, last, app.runs);
  const label = width < 560 ? 76 : Math.min(170, (width < 700 ? 90 : 110) + 10 * Math.max(0, ...members.map(({ name }) => name.length)));
  const progress = width >= 560 && app.has.progress && (leaders(state)[0]?.progress ?? {});
  const blame = blamed(state);
  const setup = wantedBack === null && !blame.index ? setupEntries(members) : 0;
  const room = width - label - (progress ? 2 * PROGRESS : 0) - (setup ? SETUP : 0);
  // Keep a blamed entry in view, until the reader pages through the logs.
  const isHidden = wantedBack === null && blame.index < choose(members, last, last, room).first;
  const back = isHidden ? last - blame.index : wantedBack < last ? (wantedBack ?? 0) : 0; // logs are shorter in the past
  const shown = choose(members, last - back, last, room, setup);
  return html`
    <div class="logs ${progress ? "with-progress" : ""} ${members.length > 5 ? "many" : ""}" ref=${box}>
      <header>
        <h2>${app.shows("log") ? "Logs" : "Data"}</h2>
        <${Key} hasSnapshot=${members.some((member) => member.log.base > 0)} blame=${blame} />
        ${!isFast && (shown.first > 1 || wantedBack !== null || back > 0) && html`
          <nav aria-label="Part of the logs">
            <button title="Earlier entries" aria-label="Earlier entries" disabled=${shown.first === 1}
              onClick=${() => setBack(last - shown.first + 1)}>‹</button>
            <button title="Later entries" aria-label="Later entries" disabled=${back === 0 && (wantedBack === null || blame.index > 0)}
              onClick=${() => setBack(Math.max(0, back - shown.columns.length) || (blame.index ? 0 : null))}>›</button>
          </nav>`}
      </header>
      ${width > 0 && (isFast
        ? html`<${Bars} members=${members} last=${last} />`
        : html`<${Cells} app=${app} members=${members} label=${label} progress=${progress} ...${shown}
            setup=${shown.first === setup + 1 ? setup : 0} />`)}
    </div>`;
}

/** The number of entries with which a real cluster has set itself up, as far as all members agree on them. */
function setupEntries(members) {
  for (let index = 1, found = 0; ; index++) {
    const entries = members.map(({ log }) => log.at(index));
    const kind = new Set(entries.map(String)).size === 1 && entries[0]?.[2];
    if (kind === "system") found = index;
    else if (found || !["members", "blank"].includes(kind)) return found;
  }
}

/**
 * Choose the columns that fit into `room`, after `setup` and up to `end`.  Returns the index of the first one, and
 * the widths of all.  Short logs leave room for entries to come.
 */
function choose(members, end, last, room, setup = 0) {
  // Narrower columns are better than hidden ones, as for the twelve entries of the paper's figure 7.
  if (!setup && end === last && last * NARROW > room && last * NARROWEST <= room) {
    const sizes = Array.from({ length: last }, (_, place) => columnWidth(members, place + 1, 0));
    if (sizes.every((size) => size <= widthOfText(1))) return { first: 1, columns: sizes.map(() => Math.floor(room / last)) };
  }
  const columns = [];
  let first = end + 1;
  let used = 0;
  while (first > setup + 1) {
    const size = columnWidth(members, first - 1);
    if (used + size > room && columns.length > 0) break;
    columns.unshift(size);
    used += size;
    first -= 1;
  }
  while (end === last && columns.length < MIN_COLUMNS && used + NARROW <= room) {
    columns.push(NARROW);
    used += NARROW;
  }
  return { first, columns };
}

function widthOfText(length) {
  return 36 + 7.5 * length;
}

function columnWidth(members, index, least = NARROW) {
  const lengths = members.map((member) => {
    const entry = index > member.log.base && member.log.at(index);
    return entry ? shortText(entry).length : 0;
  });
  return Math.min(WIDE, Math.max(least, widthOfText(Math.max(...lengths))));
}

/**
 * Whether the logs grow too fast to show individual entries.  `speed` holds the previous measurement.  While time
 * is stopped, the entries are always shown, even after a jump to another time.
 */
function measure(speed, last, runs) {
  const real = performance.now();
  if (!runs) Object.assign(speed, { isFast: false, real: 0 });
  if (real - speed.real > 700) {
    const rate = (1000 * Math.max(0, last - speed.last)) / (real - speed.real);
    if (speed.real) speed.isFast = rate > (speed.isFast ? SLOW : FAST);
    Object.assign(speed, { last, real });
  }
  return speed.isFast;
}

function Key({ hasSnapshot, blame }) {
  return html`
    <ul class="key" aria-label="What the boxes mean">
      <li><i class="entry term memory" style=${termStyle(1)}></i>in memory</li>
      <li><i class="entry term durable" style=${termStyle(1)}></i>on disk</li>
      <li><i class="entry term committed" style=${termStyle(1)}></i>committed</li>
      <li><i class="entry term committed applied" style=${termStyle(1)}></i>applied</li>
      ${hasSnapshot && html`<li><i class="entry snapshot"></i>in a snapshot</li>`}
      ${blame.index > 0 && html`<li><i class="entry blamed"></i>${blame.label}, the entry in question</li>`}
    </ul>`;
}

/** `progress` is what the newest leader believes about the others, or false if there is no room for it. */
function Cells({ app, members, first, columns, label, progress, setup }) {
  const beliefs = progress ? ["nextIndex", "matchIndex"] : [];
  const blame = blamed(app.player.state);
  const indexes = columns.map((_, place) => first + place);
  return html`
    <table class=${columns[0] < NARROW ? "dense" : ""} style="width: ${columns.reduce((sum, size) => sum + size, label + beliefs.length * PROGRESS + (setup ? SETUP : 0))}px">
      <thead>
        <tr>
          <th scope="col" style="width: ${label}px"><span class="unseen">Member</span></th>
          ${beliefs.map((name) => html`
            <th key=${name} scope="col" style="width: ${PROGRESS}px" title="The leader's ${name} for this member">${name}</th>`)}
          ${setup > 0 && html`<th scope="col" style="width: ${SETUP}px">1–${setup}</th>`}
          ${indexes.map((index, place) => html`
            <th key=${index} scope="col" class=${index === blame.index ? "blamed" : ""} style="width: ${columns[place]}px">${index}</th>`)}
        </tr>
      </thead>
      <tbody>
        ${members.map((member) => html`
          <tr key=${member.id} class="${member.state} ${blame.member === member.id ? "blamed" : ""}">
            <th scope="row"><${Label} app=${app} member=${member} /></th>
            ${beliefs.map((name, place) => html`<td key=${name} class="belief">${progress[member.id]?.[place]}</td>`)}
            ${setup > 0 && html`<td><i class="entry setup" title=${MEANINGS.setup}>setup</i></td>`}
            ${indexes.map((index) => html`<td key=${index}><${Entry} member=${member} index=${index} blame=${blame} /></td>`)}
          </tr>`)}
      </tbody>
    </table>`;
}

function Label({ app, member }) {
  return html`
    <button class="plain" onClick=${() => app.select({ member: member.id })}>
      <b>${member.name}</b> <span>${app.roleOf(member)}</span>
    </button>`;
}

export function Entry({ member, index, blame }) {
  if (index <= member.log.base) {
    return html`<i class="entry snapshot ${index === blame.index ? "blamed" : ""}" title="Entry ${index} is part of a snapshot"></i>`;
  }
  if (index < member.log.first) return html`<i class="entry setup" title="Entry ${index} is too old to be shown">…</i>`;
  const entry = member.log.at(index);
  if (!entry) {
    const isMissed = index === blame.index && member.id === blame.member;
    return isMissed ? html`<i class="entry missing" title="${member.name} lacks ${blame.label}">lacks</i>` : null;
  }
  const [term, text, kind = "write"] = entry;
  const progress =
    index <= member.applied ? "committed applied"
    : index <= member.commit ? "committed"
    : index <= member.durable ? "durable"
    : "memory";
  const isBlamed = member.id === blame.member;
  const mark = index !== blame.index ? "" : term === blame.term ? "blamed" : isBlamed ? "rival" : "";
  const meaning = { blank: "a new leader's blank entry", members: `members: ${text}` }[kind] ?? text;
  const title = `Entry ${index}, term ${term}: ${meaning} (${MEANINGS[progress]})`;
  return html`
    <i class="entry term ${progress} ${kind} ${mark}" style=${termStyle(term)} title=${title}>
      <small>${term}</small><span>${shortText(entry)}</span>
    </i>`;
}

/** The text that fits in a box.  Its tooltip has the rest. */
function shortText([, text, kind]) {
  if (kind === "blank") return "•";
  return kind === "system" ? "sys" : text.replace(/^([+-])member(?=\d)/, "$1");
}

const MEANINGS = {
  setup: "The entries with which the cluster has set itself up. Press ‹ to see them.",
  memory: "only in memory",
  durable: "on disk, not known to be committed",
  committed: "committed",
  "committed applied": "committed and applied",
};

/** The newest entries as bars, when there are too many to read. */
function Bars({ members, last }) {
  const first = Math.max(0, last - BAR_ENTRIES);
  const place = (index) => `${(100 * Math.max(0, index - first)) / BAR_ENTRIES}%`;
  const size = (from, to) => `${(100 * Math.max(0, to - Math.max(from, first))) / BAR_ENTRIES}%`;
  return html`
    <div class="bars">
      ${members.map((member) => html`
        <div key=${member.id} class=${member.state}>
          <b>${member.name}</b>
          <div class="bar">
            ${stretches(member).map(({ term, from, to }) => html`
              <i key=${from} class="term durable" style="${termStyle(term)}; left: ${place(from)}; width: ${size(from, to)}"></i>
              <i key=${-from - 1} class="term committed"
                style="${termStyle(term)}; left: ${place(from)}; width: ${size(from, Math.min(to, member.commit))}"></i>`)}
          </div>
          <span>${member.log.last.toLocaleString("en")}</span>
        </div>`)}
      <p class="muted">The newest ${BAR_ENTRIES.toLocaleString("en")} log positions. Individual entries appear when there are fewer writes, or time runs more slowly.</p>
    </div>`;
}

/** The runs of entries with the same term, as `{ term, from, to }`: from is exclusive, to inclusive. */
function stretches({ log }) {
  const found = [];
  for (let index = log.first; index <= log.last; index++) {
    const [term] = log.at(index);
    if (found.at(-1)?.term === term) found.at(-1).to = index;
    else found.push({ term, from: index - 1, to: index });
  }
  return found;
}
