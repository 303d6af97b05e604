//
// Gives each test an etcd that fails on demand. index.d.cts describes the functions.
'use strict';

const { spawn, spawnSync } = require('node:child_process');
const fs = require('node:fs');
const http = require('node:http');
const os = require('node:os');
const path = require('node:path');

const MAX_LINES = 300;

// ---- the program

/** Installs the pinned server unless it is in the cache. Returns its path, or an error. */
function install() {
  if (process.platform === 'win32') return new Error('rusd does not run on Windows: use WSL or a Linux container');
  const run = (variables) =>
    spawnSync('/bin/sh', [path.join(__dirname, 'rusd.sh'), '--install'], {
      env: { ...process.env, ...variables },
      encoding: 'utf8',
    });
  let done = run({ RUSD_NO_DOWNLOAD: '1' });
  if (done.status !== 0 && ['', '0', 'false'].includes(process.env.RUSD_NO_DOWNLOAD ?? '')) {
    fs.writeSync(2, 'Installing rusd (only the first time)\n');
    done = run({});
  }
  return done.status === 0 ? done.stdout.replace(/\n$/, '') : new Error(`${done.error ?? done.stderr}`);
}

// This happens during the import, because an install would exceed the timeout of the first test.
const installed = install();

/** The running processes of `rusd cluster --on-demand`, by their folders, because flags may have relative paths. */
const processes = new Map();

/** A process that starts servers. It exits when its stdin closes, even if Node is killed. */
class Process {
  servers = 0;
  log = ''; // the end of its standard error
  endsWhenIdle = false;

  static current() {
    const folder = process.cwd();
    if (!processes.has(folder)) processes.set(folder, new Process(folder));
    return processes.get(folder);
  }

  constructor(folder) {
    const program = process.env.RUSD_BIN || installed;
    if (program instanceof Error) throw program;
    const child = spawn(program, ['cluster', '--on-demand', '--log-level=error'], { env: process.env });
    let output = '';
    this.end = () => {
      if (processes.get(folder) === this) processes.delete(folder);
      child.stdin.destroy();
    };
    this.ready = new Promise((resolve, reject) => {
      const fail = (reason) => {
        this.end();
        reject(new Error(`rusd: cannot run ${program}, which must be rusd 0.6.0 or newer: ${reason}\n${this.log}`));
      };
      child.on('error', (error) => fail(error.message));
      child.on('close', (status, signal) => fail(`it exited with ${signal ?? `status ${status}`}`));
      child.stderr.on('data', (text) => (this.log = (this.log + text).slice(-10_000)));
      child.stdout.on('data', (text) => {
        output += text;
        if (output.includes('\n')) resolve(output.split('\n')[0]);
      });
    }).then((line) => {
      for (const handle of [child, child.stdin, child.stdout, child.stderr]) handle.unref(); // so that Node can exit
      return JSON.parse(line);
    });
  }

  /** Starts a server, and returns its ready file and a function that stops it and returns its log. */
  async start(members, flags) {
    this.servers++;
    try {
      const own = await this.ready;
      const { result: file } = await request(own, 'start', { members, flags, keep_log: own.keeps_logs });
      for (const warning of file.warnings ?? []) console.warn(`rusd: warning: ${warning}`);
      return { file, stop: () => this.#stop(own, file.id) };
    } catch (error) {
      this.servers--;
      if (error.isUnreachable) this.end();
      throw error;
    }
  }

  async #stop(own, server) {
    try {
      return (await request(own, 'stop', { server })).result?.log;
    } catch (error) {
      throw error.isUnreachable ? new Error(`rusd exited during the test\n${this.log}`) : error;
    } finally {
      if (--this.servers === 0 && this.endsWhenIdle) this.end();
    }
  }
}

/** Sends a request to the control API in a ready file, and returns the response. Without a body, it uses GET. */
async function request(file, route, body) {
  // Avoid fetch, because tests often mock it.
  const { status, text } = await new Promise((resolve, reject) => {
    const options = {
      method: body ? 'POST' : 'GET',
      headers: { Authorization: `Bearer ${file.control_token}` },
      agent: false,
    };
    const fail = (cause) => {
      const error = new Error(`rusd: ${route}: the server was stopped or has exited (${cause.message})`);
      reject(Object.assign(error, { isUnreachable: true }));
    };
    const sending = http.request(`${file.control_url}/${route}`, options, (response) => {
      const parts = [];
      response.on('data', (part) => parts.push(part));
      response.on('end', () => resolve({ status: response.statusCode, text: Buffer.concat(parts).toString() }));
      response.on('error', fail);
    });
    sending.on('error', fail).end(body && JSON.stringify(body));
  });
  if (status === 200) return route.includes('.txt') ? text : JSON.parse(text);
  const advice = "this server can't do that; if it is older than this helper, use a newer rusd: ";
  const mayBeOld = status === 404 || text.includes("no argument 'base64'");
  throw new Error(`rusd: ${route}: ${mayBeOld ? advice : ''}${JSON.parse(text).error}`);
}

// ---- commands

const isBytes = (value) => ArrayBuffer.isView(value) || (Array.isArray(value) && value.some(isBytes));
const toBase64 = (value) => (Array.isArray(value) ? value.map(toBase64) : Buffer.from(value).toString('base64'));

/** Converts a method's positional arguments, named by `names`, and its options to JSON arguments. */
function toArguments(names, given) {
  const last = given.at(-1);
  const options = last?.constructor?.name === 'Object' ? given.pop() : {};
  if (given.slice(names.length).some((value) => value !== undefined)) {
    throw new TypeError(`rusd: too many arguments; this method takes (${[...names, '{ options }'].join(', ')})`);
  }
  const entries = [...names.map((name, index) => [name, given[index]]), ...Object.entries(options)];
  const body = {};
  for (const [name, value] of entries.filter(([, value]) => value !== undefined)) {
    const snakeCase = name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    body[snakeCase] = name === 'client' ? (value?.name ?? value) : typeof value === 'bigint' ? `${value}` : value;
  }
  return body;
}

/** Sends a command, and returns its result. `decode` gets that result, and a function that decodes its keys. */
async function command(file, route, names, given, decode) {
  const { encoding = 'utf8', ...body } = toArguments(names, given);
  const binary = BINARY_ARGUMENTS.filter((name) => body[name] != null);
  if (decode || binary.some((name) => isBytes(body[name]))) {
    for (const name of binary) body[name] = toBase64(body[name]);
    body.base64 = true;
  }
  const { result } = await request(file, route, body);
  return decode ? decode(result, (text) => Buffer.from(text, 'base64').toString(encoding)) : result;
}

const decodeValue = (value, text) => (value === null ? null : text(value));
const decodeItems = (items, text) => Object.fromEntries(Object.entries(items).map((item) => item.map(text)));
const decodeLeases = (leases, text) =>
  leases.map(({ granted_ttl, ...lease }) => ({ ...lease, grantedTtl: granted_ttl, keys: lease.keys.map(text) }));

const BINARY_ARGUMENTS = @binary@;

/** The ready file of each object. It has the token, which a printed object should not show. */
const files = new WeakMap();
const closed = new WeakSet();

class Hold {
  constructor(file, id) {
    files.set(this, file);
    this.id = id;
  }

  @Hold@
}

class Outage {
  constructor(file, id) {
    files.set(this, file);
    this.id = id;
  }

  @Outage@
}

class Etcd {
  showValues = false;
  #stop;
  #isInUse = false;

  constructor(file, stop) {
    this.#stop = stop;
    this._update(file);
  }

  _update(file) {
    files.set(this, file);
    const urls = file.client_urls;
    const endpoints = urls.map((url) => url.replace(/^https?:\/\//, ''));
    const [, host, port] = endpoints[0].match(/^\[?(.*?)\]?(?::(\d+))?$/);
    const env = { ...file.env, ETCDCTL_ENDPOINTS: urls.join(',') };
    Object.assign(this, { urls, endpoints, url: urls[0], endpoint: endpoints[0], host, port: Number(port ?? 0), env });
    const { ca_file: caFile, cert_file: certFile, key_file: keyFile, user, password } = file;
    Object.assign(this, { caFile, certFile, keyFile, user, password });
  }

  @Etcd@

  calls() {
    return request(files.get(this), 'calls');
  }

  unmet() {
    return request(files.get(this), 'unmet');
  }

  timeline() {
    return request(files.get(this), `timeline.txt?values=${Boolean(this.showValues)}`);
  }

  timelineEntries() {
    return request(files.get(this), `timeline?values=${Boolean(this.showValues)}`);
  }

  async use(t) {
    if (this.#isInUse) throw new Error('rusd: another test is using this server. Concurrent tests need startEtcd().');
    atEndOfTest(t, (test) => this.#finishUse(test));
    this.#isInUse = true;
    await this.takeHints();
    await this.clearCalls();
    return this;
  }

  async #finishUse(test) {
    try {
      await report(this, test);
    } finally {
      this.#isInUse = false;
      if (!closed.has(this)) await this.clearFaults();
    }
  }

  async close() {
    const stop = this.#stop;
    this.#stop = undefined;
    closed.add(this);
    return stop?.();
  }
}

class Cluster extends Etcd {
  _update(file) {
    super._update(file);
    this.members = file.members.map((member, number) => this.members?.[number] ?? new Etcd({ ...file, ...member }));
  }

  async #afterChange(change) {
    const result = await change;
    this._update(await request(files.get(this), 'ready-file'));
    return result;
  }

  @Cluster@
}

// ---- test lifecycle

/** Shows the hints and the timeline of a failed test, and throws an error if a planned fault is never triggered. */
async function report(etcd, test) {
  if (closed.has(etcd)) return;
  for (const [name, text] of Object.entries(await etcd.takeHints())) test.log(`rusd: hint ${name}: ${text}`);
  const unmet = test.isSkipped ? [] : await etcd.unmet();
  test.hasFailed ||= unmet.length > 0;
  if (test.hasFailed) test.log(`etcd timeline:\n${shortened(await etcd.timeline())}`);
  if (unmet.length > 0) throw new Error(`rusd: ${unmet.join('; ')}`);
}

/** Returns the last lines of the text. If it omits any, it saves the full text and names that file. */
function shortened(text) {
  const lines = text.trimEnd().split('\n');
  if (lines.length <= MAX_LINES) return lines.join('\n');
  const file = path.join(fs.mkdtempSync(path.join(os.tmpdir(), 'rusd-')), 'lines.txt');
  fs.writeFileSync(file, text);
  const note = `(${lines.length - MAX_LINES} earlier lines omitted; the full text is in ${file})`;
  return [note, ...lines.slice(-MAX_LINES)].join('\n');
}

// Jest gives a test no context, and has no public way to ask whether it has failed.
const jestState = () =>
  globalThis[Object.getOwnPropertySymbols(globalThis).find((symbol) => symbol.description === 'JEST_STATE_SYMBOL')];

/** The functions to call after Jest's current test. It is undefined under other test runners. */
let jestCleanups;

/** Runs the cleanups in reverse order, and returns their errors. */
async function runCleanups(cleanups, test) {
  const errors = [];
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup(test).catch((error) => errors.push(error));
  return errors;
}

if (jestState()?.hasStarted === false) {
  const { afterAll, afterEach, beforeAll } = require('@jest/globals');
  jestCleanups = [];
  afterEach(async () => {
    for (const error of await runCleanups(jestCleanups)) throw error;
  });
  // Jest calls hooks in registration order, but the test file's own hooks may still need the server.
  const { hooks } = jestState().currentDescribeBlock;
  const own = hooks.at(-1);
  beforeAll(() => void hooks.push(...hooks.splice(hooks.indexOf(own), 1)));
  // Jest loads this module again for each test file, in the same process.
  afterAll(() => {
    for (const rusd of processes.values()) {
      rusd.endsWhenIdle = true;
      if (rusd.servers === 0) rusd.end();
    }
  });
}

/** The cleanups for each node:test context. */
const nodeCleanups = new WeakMap();

/** Calls `finish` with `{ hasFailed, isSkipped, log }` at the end of the test that has the context `t`. */
function atEndOfTest(t, finish) {
  const jestTest = jestCleanups && jestState().currentlyRunningTest;
  if (typeof t?.onTestFinished === 'function') {
    const hasState = (state) => t.task?.result?.state === state;
    t.onTestFinished(() => finish({ hasFailed: hasState('fail'), isSkipped: hasState('skip'), log: console.error }));
  } else if (typeof t?.after === 'function') {
    if (!nodeCleanups.has(t)) nodeCleanups.set(t, cleanUpAfterOtherHooks(t));
    nodeCleanups.get(t).push(finish);
  } else if (jestTest && !jestTest.concurrent) {
    const log = (text) => console.log(`${jestTest.name}: ${text}`);
    jestCleanups.push(() => finish({ hasFailed: jestTest.errors.length > 0, log }));
  } else {
    throw new TypeError(
      "rusd: pass the test's context, as in test('name', async (t) => { await startEtcd(t) }). Jest needs no " +
        'context, but the helper must be imported at the top of the file. Use launchEtcd() and close() in ' +
        "beforeAll, in Jest's concurrent tests, and with other test runners.",
    );
  }
}

/**
 * Returns a list for cleanups, which run after all other hooks of a node:test test. That runner calls hooks in
 * order and stops at an error. So an unmet fault would keep the test's own hooks from closing its clients, and an error
 * in one of these would leave the server running.
 */
function cleanUpAfterOtherHooks(t) {
  const [after, skip] = [t.after.bind(t), t.skip.bind(t)];
  const test = { log: (text) => text.split('\n').forEach((line) => t.diagnostic(line)) };
  const [cleanups, errors] = [[], []];
  let latest = 0;
  const moveToEnd = () => {
    const number = ++latest;
    after(async () => {
      if (number !== latest) return;
      test.hasFailed ||= t.passed === false || errors.length > 0;
      for (const error of [...errors, ...(await runCleanups(cleanups, test))]) throw error;
    });
  };
  t.after = (hook, options) => {
    const guarded = (context) => Promise.resolve(context).then(hook).catch((error) => void errors.push(error));
    after(hook.length > 1 ? hook : guarded, options); // a second parameter is a callback
    moveToEnd();
  };
  t.skip = (...given) => {
    test.isSkipped = true;
    skip(...given);
  };
  t.afterEach((subtest) => void (test.hasFailed ||= subtest.passed === false));
  moveToEnd();
  return cleanups;
}

async function launch(Kind, members, flags) {
  const start = () => Process.current().start(members, flags);
  // The process may have died during an earlier test.
  const { file, stop } = await start().catch((error) => (error.isUnreachable ? start() : Promise.reject(error)));
  return new Kind(file, stop);
}

/** `launchWith` gets the arguments after the test's context, which Jest doesn't have. */
async function startForTest(given, launchWith) {
  const t = ['string', 'number'].includes(typeof given[0]) ? undefined : given.shift();
  let starting;
  atEndOfTest(t, async (test) => {
    const etcd = await starting.catch(() => undefined); // the test has already received that error
    try {
      if (etcd) await report(etcd, test);
    } finally {
      const log = await etcd?.close();
      if (log && test.hasFailed) test.log(`rusd log:\n${shortened(log)}`);
    }
  });
  starting = launchWith(...given);
  return starting;
}

exports.launchEtcd = (...flags) => launch(Etcd, 1, flags);
exports.launchCluster = (size = 3, ...flags) => launch(Cluster, size, flags);
exports.startEtcd = (...given) => startForTest(given, exports.launchEtcd);
exports.startCluster = (...given) => startForTest(given, exports.launchCluster);

exports.connect = (readyFile) => {
  const file = JSON.parse(fs.readFileSync(readyFile, 'utf8'));
  if (!file.control_url) throw new Error(`rusd: the server that wrote ${readyFile} must be started with --control=127.0.0.1:0`);
  return file.members ? new Cluster(file) : new Etcd(file);
};
