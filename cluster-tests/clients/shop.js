'use strict'
// A browser opens examples/shop in both environments over HTTPS through each node, uploads a file and gets a WebSocket message.
// usage: node shop.js '[{"name": …, "httpsPort": PORT}, …]' CERTIFICATE
/* global DataTransfer, document */

const crypto = require('node:crypto')
const fs = require('node:fs')
const { Chromium } = require('./chromium')
const { assert, nodes, step, eventually, main } = require('./cluster')

const TITLES = { 'shop.example.com': 'Shop', 'staging.shop.example.com': 'Shop (staging)' }
const UPLOAD_BYTES = 3_000_000

/** The hash by which Chromium is told to accept the key of a certificate. */
function keyHash (file) {
  const { publicKey } = new crypto.X509Certificate(fs.readFileSync(file))
  return crypto.createHash('sha256').update(publicKey.export({ type: 'spki', format: 'der' })).digest('base64')
}

/** Runs in the page: chooses a file in its form. */
function chooseFile (name, size) {
  const chosen = new DataTransfer()
  chosen.items.add(new File([new Uint8Array(size)], name))
  const input = document.getElementById('file')
  input.files = chosen.files
  input.dispatchEvent(new Event('change'))
}

main(async () => {
  const browser = Chromium.start([
    '--no-proxy-server',
    '--host-resolver-rules=MAP *.example.com 127.0.0.1, MAP * ~NOTFOUND',
    `--ignore-certificate-errors-spki-list=${keyHash(process.argv[3])}`
  ])
  try {
    for (const [host, title] of Object.entries(TITLES)) {
      for (const { name, httpsPort } of nodes) {
        await step(`https://${host} through ${name}: page, WebSocket message, upload of ${UPLOAD_BYTES} bytes`, async () => {
          const page = await browser.open(`https://${host}:${httpsPort}/`)
          const shows = (id, text) => eventually(async () => assert.equal(await page(id => document.getElementById(id).textContent, id), text))
          assert.equal(await page(() => document.title), title)
          await shows('message', `Welcome to ${title}`)
          await page(chooseFile, `${host}-${name}`, UPLOAD_BYTES)
          await shows('uploaded', `Uploaded ${UPLOAD_BYTES} bytes`)
        })
      }
    }
  } finally {
    await browser.close()
  }
})
