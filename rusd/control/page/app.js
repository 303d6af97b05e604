// Starts the page, and holds what the user has selected.

import { html, render, useEffect, useState } from "../../web/vendor/preact.js";
import { inBase64 } from "./bytes.js";
import { ActiveFaults, Faults, Lines } from "./faults.js";
import { Keys } from "./keys.js";
import { Model } from "./model.js";
import { useQuery } from "./parts.js";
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
  key = null; // the key whose history is shown
  skipped = { Watches: 0, Leases: 0 };
  injected = []; // each fault's arguments, and its line for a test in each language
  language = "Python";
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
      this.injected.push({ given, lines });
      this.set({ refusal: "", selected: null, isFollowing: true, refreshes: this.refreshes + 1 });
    } catch (error) {
      this.set({ refusal: error.message });
    }
  }
}

function Page({ app }) {
  const { model, source, saved } = app;
  app.redraw = useState()[1];
  const leaseSeconds = model.isProxied && app.tab !== "Leases" ? 10 : 0.5; // the proxy needs a call for each lease
  const queries = {
    Watches: useQuery(app, "watches", { skip: app.skipped.Watches }, model.summary.now),
    Leases: useQuery(app, "leases", { skip: app.skipped.Leases }, Math.floor(model.summary.now / leaseSeconds)),
  };
  const programs = useQuery(app, "programs", {}, model.connections).result;
  useEffect(() => {
    model.setPrograms(programs ?? {});
    app.set();
  }, [programs]);
  const panels = { Keys, Watches, Leases, ...(source.isLive && { Faults }) };
  const mode = saved ? `Saved ${saved.values ? "with" : "without"} values` : source.hasStopped ? "Stopped" : "Live";
  return html`
    <header>
      <h1>${saved?.title || "rusd timeline"}</h1>
      <span class="tag" id="mode">${mode}</span>
      ${saved && !saved.values && html`
        <span class="muted">To include them and the failure's message, set <code>RUSD_TIMELINE_VALUES=1</code>.</span>`}
      <span class="problem" role="alert">${source.problem}</span>
      ${source.hasStopped && html`<button onClick=${() => app.reconnect()}>Reconnect</button>`}
      <${ActiveFaults} app=${app} />
      ${app.model.summary.waiting?.length > 0 && html`
        <section class="failure note" aria-label="Waiting clients" tabindex="0">
          ${app.model.summary.waiting.map((line) => html`<div>${line}</div>`)}
        </section>`}
      ${(saved?.failure.location || saved?.failure.message) && html`
        <section class="failure note" aria-label="Failure" tabindex="0">
          <b>Failed${saved.failure.location && ` at ${saved.failure.location}`}</b>
          <pre>${saved.failure.message}</pre>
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
      <section class="panel" aria-label=${app.tab}><${panels[app.tab]} app=${app} query=${queries[app.tab]} /></section>
      <${Lines} app=${app} />
    </aside>`;
}

const app = new App(JSON.parse(document.getElementById("recording").textContent || "null"));
if (app.saved?.title) document.title = `${app.saved.title} – rusd timeline`;
addEventListener("hashchange", () => location.reload());
addEventListener("resize", () => app.set());
addEventListener("keydown", (event) => event.key === "Escape" && app.set({ selected: null }));
render(html`<${Page} app=${app} />`, document.getElementById("app"));
if (!app.saved) app.source.run();
