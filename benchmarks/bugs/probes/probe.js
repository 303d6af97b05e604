// Prints each error that etcd3 for Node passes on. See visibility.py.
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

const report = (what) => (error) => console.log('error in', what, error.message);

async function main() {
  const [username, password] = (process.env.ETCDCTL_USER ?? '').split(':');
  const client = new Etcd3({
    hosts: process.env.ETCDCTL_ENDPOINTS.split(','),
    auth: username ? { username, password } : undefined,
  });
  await client.lease(10).on('lost', report('lease')).on('keepaliveFailed', report('lease')).grant();
  const watcher = await client.watch().key('watched').create();
  watcher.on('error', report('watch')).on('disconnected', report('watch'));
  for (;;) {
    await client.get('key').options({ deadline: Date.now() + 5000 }).exec().catch(report('read'));
    await client.put('key').value('1').options({ deadline: Date.now() + 5000 }).exec().catch(report('write'));
    await sleep(1000);
  }
}

main();
