// The helper beside HTTP mocks, a watch mode and changing variables.
const { deepEqual, equal, rejects, throws } = require('node:assert/strict');
const children = require('node:child_process');
const fs = require('node:fs');
const { mock, test } = require('node:test');

const spawned = mock.method(children, 'spawn').mock;

function load() {
  delete require.cache[require.resolve('./rusd/index.cjs')];
  return require('./rusd/index.cjs');
}

test('the import waits until Python has started', () => {
  load();
  const descriptors = `/proc/${spawned.calls[0].result.pid}/fd`;
  const sockets = fs.readFileSync('/proc/net/tcp', 'utf8').split('\n').map((line) => line.trim().split(/ +/)[9]);
  const inodeOf = (name) => `${fs.statSync(`${descriptors}/${name}`, { throwIfNoEntry: false })?.ino ?? ''}`;
  equal(fs.readdirSync(descriptors).some((name) => sockets.includes(inodeOf(name))), true);
});

test('each run of a watch mode uses the same process', async () => {
  for (let run = 0; run < 3; run++) await (await load().launchEtcd()).close();
  equal(spawned.callCount(), 1);
});

test('HTTP mocks see no request', async (t) => {
  const refuse = () => equal('a request', 'none');
  t.mock.method(require('node:http'), 'request', refuse);
  t.mock.method(require('node:net').Socket.prototype, 'connect', refuse);
  t.mock.method(globalThis, 'fetch', refuse);
  const [etcd, large] = [await load().startEtcd(t), 'ü'.repeat(100_000)];
  await etcd.put('ü', large);
  deepEqual(await etcd.items(), { ü: large });
});

test('a changed RUSD_MAX_CALLS reaches the server', async () => {
  process.env.RUSD_MAX_CALLS = 'wrong';
  await rejects(load().launchEtcd(), /RUSD_MAX_CALLS must be/);
  delete process.env.RUSD_MAX_CALLS;
});

test('rusd never stands in for a real etcd', async () => {
  const { launchEtcd } = load();
  process.env.RUSD_ETCD_BINARY = `${__dirname}/missing`;
  await rejects(launchEtcd('--tls'), (error) => error.message.includes('/missing') && !error.needsRusd);
  equal(spawned.calls[0].result.stdin.destroyed, true);
});

test('a server that is too old is refused', async () => {
  const { connect, launchEtcd } = load();
  fs.writeFileSync('older.json', '{"control_url": "http://127.0.0.1:1", "api_version": 1}\n');
  throws(() => connect('older.json'), /older.json is too old for this helper: use rusd 0.14.0 or newer/);
  fs.writeFileSync('older', '#!/bin/sh\ncat older.json; exec cat', { mode: 0o755 });
  process.env.RUSD_BIN = './older';
  await rejects(launchEtcd(), /older is too old for this helper/);
});
