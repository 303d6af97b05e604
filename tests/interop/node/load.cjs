// Makes many calls on one grpc-js channel: `node load.cjs host:port`. ../test_load.py describes the commands.
'use strict';

const { createInterface } = require('node:readline');
const grpc = require('@grpc/grpc-js');

const same = (bytes) => bytes;

function start(client, order, request, end) {
  const options = { deadline: Date.now() + order.seconds * 1000 };
  if (order.do === 'call') {
    return client.makeUnaryRequest(order.path, same, same, request, options, (error) => end(error?.code ?? 0));
  }
  const stream = client.makeBidiStreamRequest(order.path, same, same, options);
  stream.on('error', (error) => end(error.code));
  stream.on('data', () => order.do === 'converse' && stream.write(request));
  if (order.do === 'abandon') {
    setImmediate(() => stream.cancel());
  } else {
    stream.write(request);
  }
  return stream;
}

async function main(target) {
  const options = { 'grpc.enable_http_proxy': 0, 'grpc.max_receive_message_length': -1 };
  const client = new grpc.Client(target, grpc.credentials.createInsecure(), options);
  const calls = [];
  const ends = [];
  for await (const line of createInterface({ input: process.stdin })) {
    const order = JSON.parse(line);
    const codes = {};
    if (order.do === 'cancel') {
      calls.splice(0).forEach((call) => call.cancel());
    } else if (order.do === 'wait') {
      for (const code of await Promise.all(ends.splice(0))) {
        codes[code] = (codes[code] ?? 0) + 1;
      }
    } else {
      const request = Buffer.from(order.request, 'base64');
      for (let number = 0; number < order.count; number++) {
        ends.push(new Promise((end) => calls.push(start(client, order, request, end))));
      }
    }
    console.log(JSON.stringify(codes));
  }
  process.exit(0);
}

main(process.argv[2]);
