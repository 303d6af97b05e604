// Shows how Node's etcd3 reports a write that times out: `node timed_out.cjs http://host:port KEY`.
//
// Each line on standard input starts the next step: the write, and a check of whether it was applied.
'use strict';

const { createInterface } = require('node:readline');
const { Etcd3 } = require('etcd3');

const once = { execute: (call) => call() }; // by default, the client retries writes

async function main(hosts, key) {
  const client = new Etcd3({ hosts, faultHandling: { global: once, host: () => once } });
  const steps = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  await client.get(key);
  console.log('connected');
  await steps.next();
  await client.put(key).value('1').then(
    () => console.log('no error'),
    (error) => console.log(`${error.constructor.name}: ${error.message}`),
  );
  await steps.next();
  console.log(await client.get(key).string());
  process.exit(0);
}

main(...process.argv.slice(2));
