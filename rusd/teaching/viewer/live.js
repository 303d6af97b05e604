// The connection to a live lab: its events, and the commands to it.

const RETRY = 1000; // ms

export class Lab {
  /** The token is the one in the page's address, after `#token=`.  It stays in this tab only. */
  constructor() {
    takeToken();
    this.token = sessionStorage.getItem("token") ?? "";
    // A browser doesn't load the page again if only the token differs, as for a new lab on the same port.
    addEventListener("hashchange", () => takeToken() && location.reload());
  }

  get _headers() {
    return this.token ? { Authorization: `Bearer ${this.token}` } : {};
  }

  async get(path) {
    return this._answer(await fetch(path, { headers: this._headers }));
  }

  /** Send a command, such as `kill` with `{ member: 1 }`.  Throws an Error with the lab's error message. */
  async send(command, body = {}) {
    const headers = { ...this._headers, "Content-Type": "application/json" };
    return this._answer(await fetch(command, { method: "POST", headers, body: JSON.stringify(body) }));
  }

  async _answer(response) {
    const answer = await response.json().catch(() => ({}));
    if (response.status === 401) throw new Error("Open the whole address that the running lab has printed.");
    if (!response.ok) throw new Error(answer.error ?? `the lab responded with status ${response.status}`);
    return answer;
  }

  /**
   * Call `onBatch` with each message in the event stream, forever.  `onState` gets true when the lab can be
   * reached, and false when it can't.  The first connection starts with the lab's past events, so that a
   * reloaded page keeps its history.
   */
  async listen(onBatch, onState) {
    let path = "events?from=start";
    for (;;) {
      try {
        // Without "no-store", Firefox makes a second tab wait until the first one's stream has ended.
        const response = await fetch(path, { headers: this._headers, cache: "no-store" });
        if (!response.ok) await this._answer(response);
        onState(true);
        for await (const text of messages(response.body)) {
          onBatch(JSON.parse(text));
          path = "events";
        }
        onState(false, "The lab closed the connection.");
      } catch (error) {
        onState(false, error.message);
      }
      await new Promise((resolve) => setTimeout(resolve, RETRY));
    }
  }
}

/** Move the token from the page's address to the tab's storage.  Returns whether the address had one. */
function takeToken() {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (!token) return false;
  sessionStorage.setItem("token", token);
  history.replaceState(null, "", location.pathname + location.search); // keep it out of bookmarks
  return true;
}

/** Yield the data of each server-sent event.  This replaces EventSource, which can't send the token. */
export async function* messages(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (rest + value).split(/\r?\n\r?\n/);
    rest = parts.pop();
    for (const part of parts) {
      const data = part.split(/\r?\n/).filter((line) => line.startsWith("data:"));
      if (data.length) yield data.map((line) => line.slice(5)).join("\n");
    }
  }
}
