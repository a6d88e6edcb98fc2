// A Node gRPC client driven by callers.py. Each JSON line on stdin requests a batch of calls; each line on stdout has the results:
//   {"service": "orders", "path": "/tests.Who/Ask", "headers": {}, "count": 2, "keys": ["a", "b"]}
//   ->  {"responses": ["127.0.0.1:4000", "127.0.0.1:4001"], "failures": []}
const readline = require('node:readline');
const grpc = require('@grpc/grpc-js');
require('@grpc/grpc-js-xds').register();

const TIMEOUT_MS = 20000;
const clients = new Map();

function clientOf(service) {
  if (!clients.has(service)) {
    clients.set(service, new grpc.Client(`xds:///${service}`, grpc.credentials.createInsecure()));
  }
  return clients.get(service);
}

function send(client, path, headers, key) {
  const metadata = new grpc.Metadata();
  for (const [name, value] of Object.entries(headers)) metadata.set(name, value);
  if (key) metadata.set('quorate-key', key);
  const options = { deadline: Date.now() + TIMEOUT_MS };
  const same = (bytes) => bytes;
  return new Promise((resolve) => {
    client.makeUnaryRequest(path, same, same, Buffer.alloc(0), metadata, options, (error, response) => {
      resolve(error ? { error: `${error.code} ${error.details}` } : { response: response.toString() });
    });
  });
}

readline.createInterface({ input: process.stdin }).on('line', async (line) => {
  const { service, path, headers, count, keys } = JSON.parse(line);
  const client = clientOf(service);
  const calls = await Promise.all(Array.from({ length: count }, (_, number) => send(client, path, headers, keys?.[number])));
  const responses = calls.filter((call) => call.response).map((call) => call.response);
  const failures = calls.filter((call) => call.error).map((call) => call.error);
  console.log(JSON.stringify({ responses, failures }));
});
