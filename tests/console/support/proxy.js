// A reverse proxy on loopback that serves a broker under a prefix, and nothing outside of it.

import { once } from 'node:events';
import { createServer, request as forward } from 'node:http';
import { pipeline } from 'node:stream';

const PREFIX = '/tools/flowstone';

/** Starts the proxy, and stops it at the end of the test `t`. Returns the URL under which it serves `target`. */
export async function startProxy(t, target) {
  const { hostname, port } = new URL(target);
  const server = createServer((request, response) => {
    if (!request.url.startsWith(`${PREFIX}/`)) return response.writeHead(404).end();
    const { method, headers } = request;
    const upstream = forward({ hostname, port, method, headers, path: request.url.slice(PREFIX.length) }, (answer) => {
      // The browser may have left meanwhile, and `pipeline` throws for a closed stream.
      if (response.destroyed) answer.destroy();
      else pipeline(answer, response.writeHead(answer.statusCode, answer.headers), () => {});
    });
    upstream.on('error', () => response.destroy());
    return request.pipe(upstream);
  }).listen(0, '127.0.0.1');
  t.after(() => server.close().closeAllConnections());
  await once(server, 'listening');
  return `http://127.0.0.1:${server.address().port}${PREFIX}`;
}
