"""Tests how the client reuses connections, against a server that writes raw responses."""

import asyncio
import json
import os
import socket
import ssl
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from unittest import mock

import hearth

from .test_client import Server


def reply(value, headers=b""):
    body = json.dumps({"result": value}).encode()
    return b"HTTP/1.1 200 OK\r\n%bcontent-length: %d\r\n\r\n%b" % (headers, len(body), body)


class Node(BaseHTTPRequestHandler):
    """Runs the next scripted action, or else returns the payload."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with suppress(OSError):
            super().handle()

    def do_POST(self):
        self.server.handlers.append(self)
        if self.headers["authorization"] == "Bearer reject":
            self.wfile.write(b"HTTP/1.1 413 Too Large\r\nx-hearth-error: too_large;gateway\r\ncontent-length: 0\r\n\r\n")
            self.close_connection = True
            return
        payload = json.loads(self.rfile.read(int(self.headers["content-length"])))["payload"]
        if self.server.actions:
            self.server.actions.pop(0)(self)
        else:
            self.wfile.write(reply(payload))


def drop(handler):
    handler.close_connection = True


class BlockingTest(unittest.TestCase):
    scheme = "http"

    def setUp(self):
        self.server = Server(("127.0.0.1", 0), Node)
        self.server.handlers = []
        self.server.actions = []
        self.addCleanup(self.server.server_close)
        self.secure()
        threading.Thread(target=self.server.serve_forever, args=(0.005,), daemon=True).start()
        self.addCleanup(self.server.shutdown)
        self.addCleanup(hearth._pool.cache_clear)
        self.url = f"{self.scheme}://127.0.0.1:{self.server.server_port}"

    def secure(self):
        """A subclass switches TLS on."""

    def invoke(self, payload, token=None):
        return hearth.Client(self.url, token=token).invoke("f", payload, timeout=20)

    def connections(self):
        return len(set(self.server.handlers))

    def test_calls_share_a_connection_until_it_was_idle_for_long(self):
        large = "x" * 3_000_000
        self.assertEqual([self.invoke(1), self.invoke(large) == large, self.invoke(3), self.connections()], [1, True, 3, 1])
        with mock.patch("hearth._IDLE_TIMEOUT", -1):
            self.assertEqual([self.invoke(4), self.connections()], [4, 2])

    # algesten/ureq#372: a connection was reused although the server had closed it, or had sent something.
    def test_closed_or_dirty_connection_is_not_used(self):
        barrier = threading.Barrier(2, timeout=20)
        for misbehave in (lambda sock: sock.shutdown(socket.SHUT_RDWR), lambda sock: sock.sendall(reply("unrequested"))):

            def action(handler, misbehave=misbehave):
                handler.wfile.write(reply(0))
                barrier.wait()
                misbehave(handler.connection)
                barrier.wait()

            self.server.actions = [action]
            self.invoke(0)
            barrier.wait()
            barrier.wait()
            self.assertEqual(self.invoke(1), 1)
        self.assertEqual((self.connections(), len(self.server.handlers)), (3, 4))

    # oven-sh/bun#28708: a POST was repeated when a reused connection failed.
    def test_failure_of_a_reused_connection_repeats_no_call(self):
        self.invoke(0)
        self.server.actions = [drop]
        with self.assertRaises(hearth.Error) as raised:
            self.invoke(1)
        self.assertEqual((raised.exception.code, raised.exception.may_have_run, len(self.server.handlers)), ("interrupted", True, 2))

    def test_framing_of_proxies_is_understood(self):
        chunked = b'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\na;x=1\r\n{"result":\r\n2\r\n7}\r\n0\r\ntrailer: 1\r\n\r\n'
        for response in (chunked, b"HTTP/1.1 100 Continue\r\n\r\n" + reply(7), reply(7, b"Connection: Close\r\n")):
            self.server.actions = [lambda handler, response=response: [handler.wfile.write(bytes([byte])) for byte in response]]
            self.assertEqual([self.invoke(0), self.connections()], [7, 1])
        self.assertEqual([self.invoke(0), self.connections()], [0, 2])
        for response in (chunked[:-20], reply(7)[:-1], b"SSH-2.0\r\n\r\n"):
            self.server.actions = [lambda handler, response=response: (handler.wfile.write(response), drop(handler))]
            self.assertRaisesRegex(hearth.Error, "no response", self.invoke, 0)

    def test_rejection_of_an_unfinished_upload_is_read(self):
        self.assertRaisesRegex(hearth.Error, "too_large", self.invoke, "x" * 16_000_000, token="reject")

    def test_threads_get_their_own_responses(self):
        # Threads that make the very first calls together may each create a pool.
        self.invoke(0)
        with mock.patch("hearth._IDLE_TIMEOUT", 600), ThreadPoolExecutor(4) as pool:
            self.assertEqual(list(pool.map(self.invoke, range(40))), list(range(40)))
        self.assertLessEqual(self.connections(), 4)

    # psf/requests#1906: a forked process used its parent's connection.
    def test_forked_process_has_its_own_connection(self):
        self.invoke(0)
        if (child := os.fork()) == 0:
            try:
                os._exit(self.invoke(7))
            finally:
                os._exit(1)
        self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 7)
        self.assertEqual(self.invoke(1), 1)
        first, forked, last = self.server.handlers
        self.assertEqual((forked is first, last is first), (False, True))


class AsyncTest(BlockingTest):
    def invoke(self, payload, token=None):
        """Each call has a new event loop, as in Django's async_to_sync."""
        return asyncio.run(hearth.AsyncClient(self.url, token=token).invoke("f", payload, timeout=20))

    def test_response_to_a_cancelled_call_reaches_no_other_call(self):
        arrived = threading.Event()
        self.server.actions = [lambda handler: arrived.set()]

        async def cancel():
            call = asyncio.create_task(hearth.AsyncClient(self.url).invoke("f"))
            await asyncio.to_thread(arrived.wait, 20)
            call.cancel()

        asyncio.run(cancel())
        self.assertEqual([self.invoke(1), self.connections()], [1, 2])

    def test_loop_that_cannot_watch_sockets_is_supported(self):
        self.server.actions = [lambda handler: (threading.Event().wait(0.02), handler.wfile.write(reply(1)))]
        with mock.patch("asyncio.SelectorEventLoop.add_reader", side_effect=NotImplementedError):
            self.assertEqual(self.invoke(1), 1)


class TlsTest(BlockingTest):
    scheme = "https"

    @classmethod
    def setUpClass(cls):
        directory = cls.enterClassContext(tempfile.TemporaryDirectory())
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -keyout key.pem -out cert.pem"
        subprocess.run([*command.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=directory, check=True, capture_output=True)
        cls.enterClassContext(mock.patch.dict(os.environ, SSL_CERT_FILE=f"{directory}/cert.pem"))
        cls.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        cls.tls.load_cert_chain(f"{directory}/cert.pem", f"{directory}/key.pem")

    def secure(self):
        self.server.socket = self.tls.wrap_socket(self.server.socket, server_side=True)

    def test_certificates_are_loaded_once(self):
        with mock.patch("ssl.create_default_context", wraps=ssl.create_default_context) as create, mock.patch("hearth._IDLE_TIMEOUT", -1):
            with ThreadPoolExecutor(4) as pool:
                list(pool.map(self.invoke, range(8)))
        self.assertEqual((create.call_count, self.connections()), (1, 8))

    def test_untrusted_certificate_is_rejected(self):
        with mock.patch.dict(os.environ, SSL_CERT_FILE=os.devnull), mock.patch("hearth._BlockingIO.sleep"):
            self.assertRaisesRegex(hearth.Error, "CERTIFICATE_VERIFY_FAILED", self.invoke, 1)
        self.assertEqual(self.server.handlers, [])
