// Tests on a real etcd. The lines that test_vendored_node.py puts in front define these names:
/* global startEtcd, test, describe, afterEach, beforeEach, run */

test('is skipped at the start', run(async (...t) => {
  await startEtcd(...t, '--tls');
  console.log('it has continued');
}));

test('is skipped by a command', run(async (...t) => {
  const etcd = await startEtcd(...t);
  await etcd.fail('write', 'no leader');
  await etcd.advance(60);
  console.log('it has continued');
}));

test('is skipped although it closes its server', run(async (...t) => {
  const etcd = await startEtcd(...t);
  await etcd.fail('write', 'no leader');
  await etcd.advance(60).finally(() => etcd.close());
}));

describe('with a hook', () => {
  beforeEach(run(async (...t) => void (await startEtcd(...t, '--frozen-time'))));
  test('is skipped', () => console.log('it has continued'));
  test('is skipped too', () => console.log('it has continued'));
});

test('is skipped although it catches the error', run((...t) => startEtcd(...t, '--tls').catch(() => {})));

describe('with a cleanup that would skip', () => {
  let etcd;
  afterEach(() => etcd.advance(60).catch(() => {}));
  test('still fails', run(async (...t) => {
    etcd = await startEtcd(...t);
    throw new Error('on purpose');
  }));
});

test('passes', () => {});

test('fails because of a wrong flag', run((...t) => startEtcd(...t, '--wrong')));
