// The ways in which a test can end. The lines that test_vendored_node.py puts in front define `startEtcd`, `test`,
// `timeout`, and `run`, which passes the context of a test, except under Jest.

let firstUrl;

test('passes', run(async (...t) => {
  const etcd = await startEtcd(...t);
  await etcd.put('key-of-passed', 'v');
  firstUrl = etcd.url;
}));

test('finds the first server stopped', run(async () => {
  if (await fetch(`${firstUrl}/version`).catch(() => false)) throw new Error('it still runs');
}));

test('fails', run(async (...t) => {
  const etcd = await startEtcd(...t);
  await etcd.put('key-of-failed', 'value-of-failed');
  throw new Error('on purpose');
}));

test('has an unmet fault', run(async (...t) => {
  const etcd = await startEtcd(...t);
  await etcd.fail('write', 'no leader', { key: 'key-of-unmet' });
  await etcd.breakWatches();
  t[0]?.after?.(() => console.log('the own hook has run'));
}));

timeout('hangs', 3000, run(async (...t) => {
  await (await startEtcd(...t)).hold('write', { key: 'key-of-hung' });
  await new Promise((resolve) => setTimeout(resolve, 3500));
}));
