import contextlib
import io
import json
import threading
import unittest
from unittest import mock
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import main


class TestFunction(unittest.TestCase):
    def setUp(self):
        self.server = main.server("127.0.0.1", 0)
        self.addCleanup(self.server.server_close)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.addCleanup(self.server.shutdown)

    def post(self, body):
        """Returns the status and the result."""
        port = self.server.server_address[1]
        request = Request(f"http://127.0.0.1:{port}/", data=body)
        try:
            with urlopen(request, timeout=10) as response:
                return response.status, json.load(response)
        except HTTPError as response:
            with response:
                return response.code, json.load(response)

    def test_returns_greeting(self):
        self.assertEqual(self.post(b'"Ada"'), (200, {"hello": "Ada"}))

    def test_invalid_json_is_refused(self):
        self.assertEqual(self.post(b"{")[0], 400)

    def test_exception_is_returned_and_logged(self):
        with contextlib.redirect_stderr(io.StringIO()) as log, mock.patch("main.answer", side_effect=ValueError("no")):
            self.assertEqual(self.post(b"1"), (500, {"error": "ValueError: no"}))
        self.assertIn("Traceback", log.getvalue())


if __name__ == "__main__":
    unittest.main()
