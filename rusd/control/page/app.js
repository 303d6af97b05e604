// Starts the page, and holds what the user has selected.

import { html, render, useEffect, useState } from "../../web/vendor/preact.js";
import { inBase64 } from "./bytes.js";
import { ActiveFaults, Faults, Lines } from "./faults.js";
import { Keys } from "./keys.js";
import { Model } from "./model.js";
import { ActionButton, count, inOrder, useQuery } from "./parts.js";
import { Leases, Watches } from "./sessions.js";
import { LiveSource, SavedSource } from "./source.js";
import { NO_FILTER, Timeline } from "./timeline.js";

class App {
  model = new Model();
  filter = NO_FILTER;
  selected = null;
  isFollowing = true;
  tab = "Keys";
  prefix = "";
  starts = [""]; // the first key of the list's current page, after those of the earlier pages
  key = null; // the key whose history is shown
  closedKey = null; // the key whose history was just closed, until its link has the focus again
  skipped = { Watches: 0, Leases: 0 };
  injected = []; // each fault's arguments, and its line for a test in each language
  language = "Python";
  savesValues = null; // until the user has chosen, RUSD_TIMELINE_VALUES decides
  refusal = "";
  refreshes = 0; // increasing this repeats all queries

  constructor(saved) {
    const token = new URLSearchParams(location.hash.slice(1)).get("token");
    this.saved = saved;
    this.source = saved ? new SavedSource(this.model, saved) : new LiveSource(this.model, token, () => this.set());
  }

  get canInject() {
    return this.source.isLive && !this.source.hasStopped;
  }

  /** Change the state, and draw the page. */
  set(changes) {
    Object.assign(this, changes);
    this.selected &&= this.model.find(this.selected.id) ?? this.selected;
    this.redraw({});
  }

  select(entry) {
    this.set({ selected: entry, isFollowing: false });
  }

  showPrefix(prefix) {
    this.set({ prefix, starts: [""] });
  }

  reconnect() {
    this.source.run();
    this.set({ refreshes: this.refreshes + 1 });
  }

  /** Run a control command, and remember its line for a test. */
  async inject(command, given = {}) {
    const body = inBase64(given);
    try {
      const lines = await this.source.query("lines", { command, arguments: body });
      await this.source.post(`${command.replaceAll("_", "-")}?by=page`, body);
      // The next click must act on the new state, even if it comes before the next poll.
      const { summary } = await this.source.query("entries", { after: 0, until: 0 }).catch(() => this.model);
      this.model.add([], summary);
      this.injected.push({ given, lines });
      this.set({ refusal: "", selected: null, isFollowing: true, refreshes: this.refreshes + 1 });
    } catch (error) {
      this.set({ refusal: error.message });
    }
  }
}

/** Downloads the same file that a failed test saves.  The server writes it, because the live data has values. */
function Save({ app }) {
  const values = app.savesValues ?? app.model.summary.savesValues ?? false;
  const { entries, summary } = app.model;
  const gone = Math.max(summary.dropped, summary.cleared);
  const unsaved = entries.filter((entry) => entry.who && entry.kind !== "effect" && entry.number <= gone).length;
  const save = async () => {
    try {
      const href = URL.createObjectURL(await app.source.savedPage(values));
      Object.assign(document.createElement("a"), { href, download: "timeline.html" }).click();
      setTimeout(() => URL.revokeObjectURL(href), 60_000); // the browser reads it later
      app.set({ refusal: "" });
    } catch (error) {
      app.set({ refusal: `The page was not saved: ${error.message}` });
    }
  };
  return html`
    <span class="bar">
      <${ActionButton} onClick=${save}>Save<//>
      <label>
        <input type="checkbox" checked=${values} onChange=${(event) => app.set({ savesValues: event.target.checked })} />
        with values
      </label>
      ${unsaved > 0 && html`
        <span class="muted">The file will lack the ${count(unsaved, "oldest entry", "oldest entries")}, which the server no longer has.</span>`}
    </span>`;
}

/** Says what a saved file lacks. */
function LeftOut({ saved }) {
  const parts = [saved.lost > 0 && `the ${count(saved.lost, "oldest entry", "oldest entries")}`, !saved.hasAllKeys && "some keys"];
  return parts.some(Boolean) && html`<span class="problem">This file lacks ${parts.filter(Boolean).join(" and ")}.</span>`;
}

function Page({ app }) {
  const { model, source, saved } = app;
  app.redraw = useState()[1];
  const leaseSeconds = model.isProxied && app.tab !== "Leases" ? 10 : 0.5; // the proxy needs a call for each lease
  const queries = {
    Watches: useQuery(app, "watches", { skip: app.skipped.Watches }, model.summary.now),
    Leases: useQuery(app, "leases", { skip: app.skipped.Leases }, Math.floor(model.summary.now / leaseSeconds)),
  };
  // A client that connects to a paused member has no entry yet, so only its line shows that there is a new program.
  const programs = useQuery(app, "programs", {}, `${model.connections} ${model.summary.waiting}`).result;
  useEffect(() => {
    model.setPrograms(programs ?? {});
    app.set();
  }, [programs]);
  const panels = { Keys, Watches, Leases, ...(source.isLive && { Faults }) };
  const liveMode = source.hasStopped ? "Stopped" : source.hasConnected ? "Live" : "Connecting";
  const mode = saved ? `Saved ${saved.values ? "with" : "without"} values` : liveMode;
  if (source.isRefused)
    return html`<header><h1>rusd timeline</h1><span class="problem" role="alert">${source.problem}</span></header>`;
  return html`
    <header>
      <h1>${saved?.title || "rusd timeline"}</h1>
      <span class="tag" id="mode">${mode}</span>
      ${saved && !saved.values && html`
        <span class="muted">
          To include them${saved.title && " and the failure's message"}, set <code>RUSD_TIMELINE_VALUES=1</code>.
        </span>`}
      ${saved && html`<${LeftOut} saved=${saved} />`}
      ${app.canInject && html`<${Save} app=${app} />`}
      <span class="problem" role="alert">${source.problem}</span>
      ${source.hasStopped && html`<${ActionButton} onClick=${() => app.reconnect()}>Reconnect<//>`}
      <${ActiveFaults} app=${app} />
      ${app.model.summary.waiting?.length > 0 && html`
        <section class="failure note" aria-label="Waiting clients" tabindex="0">
          ${app.model.summary.waiting.map((line) => html`<div>${inOrder(line)}</div>`)}
        </section>`}
      ${(saved?.failure.location || saved?.failure.message) && html`
        <section class="failure note" aria-label="Failure" tabindex="0">
          <b>Failed${saved.failure.location && ` at ${saved.failure.location}`}</b>
          <pre>${inOrder(saved.failure.message)}</pre>
        </section>`}
    </header>
    <${Timeline} app=${app} />
    <aside>
      <nav>
        ${Object.keys(panels).map((tab) => html`
          <button class="plain" aria-pressed=${tab === app.tab} onClick=${() => app.set({ tab, key: null })}>
            ${tab} <span class="muted">${queries[tab]?.result?.total.toLocaleString("en")}</span>
          </button>`)}
      </nav>
      <section class="panel" aria-label=${app.tab} tabindex="-1">
        <${panels[app.tab]} app=${app} query=${queries[app.tab]} />
      </section>
      <${Lines} app=${app} />
    </aside>`;
}

/** When the focused element is removed, focus the list or the panel, so that a keyboard user keeps their place. */
function keepFocus(root) {
  let focused, fallback, usesKeyboard;
  root.addEventListener("focusin", ({ target }) => {
    [focused, usesKeyboard] = [target, target.matches(":focus-visible")];
    fallback = target.closest("aside") ? ".panel" : ".rows";
  });
  new MutationObserver(() => {
    if (focused?.isConnected === false && document.activeElement === document.body)
      root.querySelector(fallback)?.focus({ preventScroll: !usesKeyboard });
  }).observe(root, { childList: true, subtree: true });
}

const app = new App(JSON.parse(document.getElementById("recording").textContent || "null"));
if (app.saved?.title) document.title = `${app.saved.title} – rusd timeline`;
addEventListener("hashchange", () => location.reload());
addEventListener("resize", () => app.set());
addEventListener("keydown", (event) => event.key === "Escape" && app.set({ selected: null }));
keepFocus(document.getElementById("app"));
render(html`<${Page} app=${app} />`, document.getElementById("app"));
if (!app.saved) app.source.run();
