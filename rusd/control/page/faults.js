// The controls that inject faults, the active faults, and their lines for a test.

import { html, useState } from "../../web/vendor/preact.js";
import { folderOf, inBase64, inDecimal, selecting, showKey, showRange } from "./bytes.js";
import { ActionButton, Choice, count, inOrder } from "./parts.js";

const ERRORS = ["request timed out", "no leader", "leader changed", "too many requests"];
const CALL_FAULTS = {
  ...Object.fromEntries(ERRORS.map((error) => [`Fail with "${error}"`, ["fail", { error }]])),
  "Apply, but time out": ["fail", { error: ERRORS[0], applied: true }],
  ...Object.fromEntries([0.2, 1, 5, 30].map((seconds) => [`Delay by ${seconds} s`, ["delay", { seconds }]])),
};
const OUTAGES = {
  refused: "Connections are closed, and new ones are refused.",
  silent: "Connections stay open, but the server never responds.",
  "no leader": 'The server acts like a partitioned member: writes fail with "no leader", and watches get no events.',
  "cut off": "The server acts like a partitioned member: writes time out, and watches get no events.",
  down: "The server is killed for all clients. It restarts with its data when the outage ends.",
};

/** Fails or delays calls like `entry`. */
export function CallFault({ app, entry }) {
  const scopes = new Map();
  if (entry.keys) {
    const [range] = entry.keys;
    const prefix = folderOf(range[0]);
    scopes.set(`on ${showRange(range)}`, selecting(range));
    if (prefix) scopes.set(`on ${showKey(prefix)}*`, { prefix });
  }
  scopes.set("on any key", {});
  const [fault, setFault] = useState(Object.keys(CALL_FAULTS)[0]);
  const [times, setTimes] = useState("1");
  const [scope, setScope] = useState([...scopes.keys()][0]);
  const [command, options] = CALL_FAULTS[fault];
  const body = { method: entry.method, ...options, times: Number(times) || null, ...scopes.get(scope), client: entry.client };
  return html`
    <div class="bar single inject">
      <${Choice} label="Fault" value=${fault} onChange=${setFault} options=${Object.keys(CALL_FAULTS)} />
      <${Choice} label="How often" value=${times} onChange=${setTimes} options=${[
        ["1", "once"],
        ["", "always"],
      ]} />
      ${entry.keys && html`<${Choice} label="Which keys" value=${scope} onChange=${setScope} options=${[...scopes.keys()]} />`}
      <span title="Faults can select only the clients that address_for has named.">by ${entry.client ?? "any client"}</span>
      <${ActionButton} isLast onClick=${() => app.inject(command, body)}>Inject<//>
    </div>`;
}

/** Return the arguments that select only this lease.  Its id is the last resort, because it differs in each run. */
async function selectingLease(app, id, keys) {
  const lease = inDecimal(id);
  const find = (given) => app.source.post("leases", inBase64(given)).catch(() => []);
  const [own] = await find({ lease });
  const choices = keys.slice(0, 3).map((key) => {
    const at = Math.max(key.indexOf(id), lease.length > 9 ? key.indexOf(lease) : -1); // as in the key of a lock
    return at < 0 ? { key } : { prefix: key.slice(0, at) };
  });
  if (own?.client) choices.push(...choices.map((choice) => ({ ...choice, client: own.client })), { client: own.client });
  for (const choice of [...choices, {}]) {
    const found = await find(choice);
    if (found.length === 1 && String(found[0].id) === String(own?.id)) return choice;
  }
  return { lease };
}

export function ExpireButton({ app, id, keys, text }) {
  const expire = async () => app.inject("expire_leases", await selectingLease(app, id, keys));
  return app.canInject && html`<${ActionButton} isLast onClick=${expire}>${text}<//>`;
}

export function Faults({ app }) {
  const { members, canRestart, canPause } = app.model.summary;
  const [kind, setKind] = useState("refused");
  const [client, setClient] = useState("");
  const names = app.model.lanes
    .map((lane) => lane.clients[0])
    .filter((each) => each.name && !each.isBuiltIn)
    .map((each) => each.name);
  if (!app.canInject) return html`<p class="muted">The server has stopped.</p>`;
  return html`
    <h3>Outage</h3>
    <div class="bar">
      <${Choice} label="Kind of outage" value=${kind} onChange=${setKind}
        options=${Object.keys(OUTAGES).filter((each) => canRestart || each !== "down")} />
      ${names.length > 0 && kind !== "down" && html`
        <${Choice} label="Affected client" value=${client} onChange=${setClient}
          options=${[["", "for all clients"], ...names.map((name) => [name, `for ${name}`])]} />`}
      <${ActionButton} isLast onClick=${() => app.inject("outage", { kind, client: (kind !== "down" && client) || null })}>
        Start outage
      <//>
    </div>
    <p class="muted">${OUTAGES[kind]}</p>
    ${canRestart && html`
      <h3>${members.length > 1 ? "Members" : "Server"}</h3>
      <ul class="items">${members.map((member) => html`<${Member} key=${member.number} app=${app} member=${member} />`)}</ul>
      ${!canPause && html`<p class="muted">Only a cluster's members can be paused. The "silent" outage is similar.</p>`}`}
    <h3>Other faults</h3>
    <p class="muted">To fail or delay calls, select one in the timeline. To break a watch or expire a lease, open its tab.</p>`;
}

function Member({ app, member }) {
  const { number, name, state } = member;
  const send = (command) => () => app.inject(command, { member: number });
  return html`
    <li class="bar">
      ${name} <span class="tag ${{ leader: "strong", running: "" }[state] ?? "fault"}">${state}</span>
      <span class="bar buttons last">
        <${ActionButton} isOff=${state === "stopped"} onClick=${() => kill(app, member)}>Kill<//>
        <${ActionButton} onClick=${() => restart(app, member)}>Restart<//>
        ${app.model.summary.canPause && html`
          <${ActionButton} isOff=${state === "stopped" || state === "paused"} onClick=${send("pause")}>Pause<//>
          <${ActionButton} isOff=${state !== "paused"} onClick=${send("resume")}>Resume<//>`}
      </span>
    </li>`;
}

function kill(app, { number }) {
  return app.model.summary.members.length > 1 ? app.inject("kill", { member: number }) : app.inject("outage", { kind: "down" });
}

async function restart(app, { number }) {
  const { members, downOutages } = app.model.summary;
  for (const outage of downOutages) await app.inject("end_outage", { outage });
  if (downOutages.length === 0) await app.inject("restart", members.length > 1 ? { member: number } : {});
}

export function ActiveFaults({ app }) {
  const { faults, members, downOutages, delayed } = app.model.summary;
  const broken = downOutages?.length ? [] : members.filter((each) => each.state === "stopped" || each.state === "paused");
  const cut = members
    .filter((each) => each.isCutOff)
    .map((each) => each.name)
    .join(", ");
  const texts = [
    ...faults,
    ...(delayed ? [count(delayed, "call is delayed", "calls are delayed")] : []),
    ...broken.map((each) => `${each.name || "the server"} is ${each.state}`),
    ...(cut ? [`cut links at ${cut}`] : []),
  ];
  const clear = async () => {
    for (const { number } of broken.filter((each) => each.state === "paused")) await app.inject("resume", { member: number });
    if (faults.length) await app.inject("clear_faults");
    if (cut) await app.inject("heal");
    if (app.model.summary.delayed) await app.inject("end_delay", { delay: 0 }); // clear_faults lets them wait
    // The end of an outage may have restarted members, so this needs the latest summary.
    for (const member of app.model.summary.members.filter((each) => each.state === "stopped")) await restart(app, member);
  };
  return texts.length > 0 && html`
    <div class="bar last" role="status" aria-label="Active faults">
      ${app.saved && "Still active when saved:"}
      ${texts.slice(0, 6).map((text) => html`<span class="tag fault" title=${text}>${inOrder(text)}</span>`)}
      ${texts.length > 6 && html`<span title=${texts.slice(6).join("\n")}>and ${texts.length - 6} more</span>`}
      ${app.canInject && html`
        <${ActionButton} onClick=${clear}>Clear faults<//>`}
    </div>`;
}

export function Lines({ app }) {
  const lines = app.injected.map((each) => each.lines[app.language]);
  const { lease, watch, outage, delay } = app.injected.at(-1)?.given ?? {};
  return html`
    <p class="problem" role="alert">${app.refusal}</p>
    ${lines.length > 0 && html`
      <section class="lines" aria-label="In a test">
        <div class="bar">
          <h3>In a test</h3>
          <${Choice} label="Language" value=${app.language}
            options=${Object.keys(app.injected[0].lines)} onChange=${(language) => app.set({ language })} />
          ${navigator.clipboard && html`
            <button class="last" onClick=${() => navigator.clipboard.writeText(lines.at(-1))}>Copy last line</button>`}
        </div>
        <div class="latest" tabindex="0" aria-live="polite">
          <pre>${lines.map((line) => html`<span>${inOrder(line)}</span>`)}</pre>
        </div>
        ${(lease || watch) && html`
          <p class="muted">This id differs in each run. A test gets it from <code>${lease ? "leases" : "watches"}</code>.</p>`}
        ${(outage ?? delay) !== undefined && html`
          <p class="muted">In a test, <code>${outage ? "outage" : "delay"}</code> is the result of the call that began it.</p>`}
      </section>`}`;
}
