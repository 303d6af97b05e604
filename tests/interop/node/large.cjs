// Sends the load of ../test_large_messages.py with the npm package etcd3: `node large.cjs http://host:port`.
'use strict';

const assert = require('node:assert/strict');
const { Etcd3 } = require('etcd3');

async function main(url) {
  const client = new Etcd3({ hosts: url, grpcOptions: { 'grpc.enable_http_proxy': 0 } });
  const lease = client.lease(10, { autoKeepAlive: false });
  await lease.grant();
  const renewals = setInterval(() => lease.keepaliveOnce(), 250); // a rejection ends the process
  await Promise.all(
    Array.from({ length: 40 }, async (_, number) => {
      const value = Buffer.alloc(1_000_000, number);
      await client.put(`large/${number}`).value(value);
      assert.ok(value.equals(await client.get(`large/${number}`).buffer()));
    }),
  );
  clearInterval(renewals);
  assert.equal((await lease.keepaliveOnce()).TTL, '10');
  console.log('ok large messages');
  process.exit(0);
}

main(process.argv[2]);
