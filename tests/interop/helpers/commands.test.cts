// Uses each kind of argument and result of the Node helper. TypeScript checks it against the declarations.
import { launchEtcd, startCluster, startEtcd, type Etcd, type TestContext } from './rusd/index.cjs';

declare const require: any, Buffer: any;
const { deepEqual, equal, match, rejects } = require('node:assert/strict');
const test: (name: string, run: (t: TestContext) => Promise<void>) => void = require('node:test');

const base64 = (text: string) => Buffer.from(text).toString('base64');
const post = async (url: string, body: object) => (await fetch(url, { method: 'POST', body: JSON.stringify(body) })).text();
const put = (url: string, key: string) => post(`${url}/v3/kv/put`, { key: base64(key), value: base64('v') });

test('faults, holds and outages', async (t) => {
  const etcd: Etcd = await startEtcd(t);
  const worker = await etcd.addressFor('worker');
  const failure = await etcd.fail('write', 'no leader', { client: worker, prefix: 'jobs/', times: null });
  match(await put(etcd.url, 'jobs/1'), /header/);
  match(await put(worker.url, 'jobs/1'), /no leader/);
  equal((await etcd.waitForCall({ client: 'worker', unserved: true })).request.key, base64('jobs/1'));
  deepEqual((await etcd.callsMatching('write', { skip: 1 })).map((call) => call.client), ['worker']);
  await failure.end();
  match(await put(worker.url, 'jobs/1'), /header/);

  const hold = await etcd.hold('KV/Put');
  const held = put(etcd.url, 'held');
  equal((await hold.wait({ timeout: 60 }))?.method, 'KV/Put');
  equal(await etcd.get('held'), null);
  await hold.release();
  match(await held, /header/);

  const watching = post(`${worker.url}/v3/watch`, { create_request: { key: base64('a'), range_end: base64('ü') } });
  await etcd.waitForCall('Watch/Watch');
  const [{ id, ...watch }] = await etcd.watches({ key: 'b', client: worker });
  deepEqual(watch, { key: 'a', rangeEnd: 'ü', client: 'worker', events: 0 });
  equal(await etcd.breakWatches({ watch: id }), 1);
  match(await watching, /no leader/);

  const outage = await etcd.outage('no leader');
  match(await put(etcd.url, 'k'), /no leader/);
  await outage.end();
  await rejects(etcd.fail('KV/Putt', 'no leader'), /rusd: fail: etcd has no method 'KV\/Putt'/);
  await rejects((etcd as any).fail('write', 'no leader', 3), /too many arguments/);
});

test('close() stops the server, and then rejects if a fault has hit nothing', async () => {
  for (const prefix of ['jobs/', 'job/']) {
    const etcd = await launchEtcd();
    await etcd.fail('write', 'no leader', { prefix });
    await put(etcd.url, 'jobs/1');
    await (prefix === 'jobs/' ? etcd.close() : rejects(etcd.close(), /no matching call arrived/));
    await rejects(put(etcd.url, 'k'));
    await etcd.close();
  }
});

test('keys, leases and checkpoints', async (t) => {
  const etcd = await startEtcd(t, '--frozen-time');
  const empty = await etcd.checkpoint();
  await post(`${etcd.url}/v3/lease/grant`, { ID: '9007199254740993', TTL: 60 });
  await etcd.put('ü', 'text', { lease: BigInt('9007199254740993') });
  await etcd.put(new Uint8Array([255]), 'binary');
  deepEqual(await etcd.items({ encoding: 'hex' }), { c3bc: '74657874', ff: '62696e617279' });
  deepEqual(await etcd.leases({ key: 'ü' }), [{ id: '9007199254740993', ttl: 60, grantedTtl: 60, keys: ['ü'], client: '' }]);
  await etcd.restore(empty, { exclude: ['other', new Uint8Array([255])], untilQuiet: 0 });
  equal(await etcd.get(new Uint8Array([255])), 'binary');
  equal(await etcd.delete({ prefix: '' }), 1);
});

test('a cluster changes its members', async (t) => {
  const cluster = await startCluster(t, 2, '--heartbeat-interval=20', '--election-timeout=200');
  equal(await cluster.addMember(), 2);
  equal(await cluster.moveLeader(2), 2);
  await cluster.removeMember(0);
  deepEqual(cluster.urls, [cluster.members[1].url, cluster.members[2].url]);
  equal(cluster.members[2].timelineUrl, cluster.timelineUrl);
  await cluster.members[1].fail('write', 'too many requests');
  match(await put(cluster.members[2].url, 'k'), /header/);
  match(await put(cluster.members[1].url, 'k'), /too many requests/);
  await cluster.restart(1);
});

test('a test can close its own server', async (t) => {
  await (await startEtcd(t)).close();
});

test('a launched server serves one test after the other', async (t) => {
  const etcd = await launchEtcd('--tls', '--auth');
  deepEqual([etcd.user, etcd.url], ['root', `https://${etcd.host}:${etcd.port}`]);
  await (t as any).test('first', async (first: TestContext) => {
    await (await etcd.use(first)).put('k', 'stays');
    await put(etcd.url, 'k').catch(() => {}); // An outage needs an address that is in use.
    await etcd.outage('down');
    await rejects(etcd.use(first), /another test is using this server/);
  });
  await (t as any).test('second', async (second: TestContext) => equal(await (await etcd.use(second)).get('k'), 'stays'));
  await etcd.close();
  await rejects(etcd.get('k'), /the server was stopped/);
});
