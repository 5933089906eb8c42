// HTTP requests on persistent connections. `node:http` takes much less processor time than `fetch`.
const http = require('node:http');

const agent = new http.Agent({ keepAlive: true });

/** Sends a request to a port on loopback, and returns the body of its response, which must have the status `expected`. */
function request(port, method, path, body, expected) {
  return new Promise((resolve, reject) => {
    const headers = { 'content-type': 'application/json' };
    const sent = http.request({ host: '127.0.0.1', port, method, path, headers, agent }, (response) => {
      let text = '';
      response.setEncoding('utf8');
      response.on('data', (chunk) => (text += chunk));
      response.on('error', reject);
      response.on('end', () => {
        if (response.statusCode === expected) resolve(text);
        else reject(new Error(`${method} ${path}: ${response.statusCode} ${text}`));
      });
    });
    sent.on('error', reject);
    sent.end(body);
  });
}

module.exports = { request };
