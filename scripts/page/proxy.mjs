// A reverse proxy that serves a listener under a path, as nginx does.

import { once } from 'node:events';
import { createServer, request as forward } from 'node:http';
import { pipeline } from 'node:stream';

/** Returns the URL at which the proxy serves `upstream`. It responds with 404 outside `path`. */
export async function serveUnder(path, upstream) {
  const server = createServer((request, response) => {
    const { url, method, headers } = request;
    if (url === path) return response.writeHead(301, { location: `${path}/` }).end();
    if (!url.startsWith(`${path}/`)) return response.writeHead(404).end();

    const forwarded = forward(upstream + url.slice(path.length), { method, headers, agent: false }, (reply) => {
      response.writeHead(reply.statusCode, reply.headers);
      pipeline(reply, response, () => forwarded.destroy());
    });
    forwarded.on('error', () => response.destroy());
    request.pipe(forwarded);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return `http://127.0.0.1:${server.address().port}${path}`;
}
