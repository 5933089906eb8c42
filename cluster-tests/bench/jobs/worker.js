// A BullMQ worker that posts each job to a webhook, and stores the response as its result.
//
// usage: node worker.js REDIS_PORT WEBHOOK_PORT WEBHOOK_PATH CONCURRENCY
const { Worker } = require('bullmq');
const { request } = require('./http.js');

const [port, webhookPort, path, concurrency] = process.argv.slice(2);

const post = async (job) => JSON.parse(await request(Number(webhookPort), 'POST', path, JSON.stringify(job.data), 200));
const worker = new Worker('jobs', post, { connection: { host: '127.0.0.1', port: Number(port) }, concurrency: Number(concurrency) });
worker.on('failed', (_job, error) => console.error(error));
