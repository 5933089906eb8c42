"""A web server of the scenario `life`. POST /KEY commits a row and answers with its number; GET / lists all rows.

The argument is the database: `postgres` at db.internal, or `sqlite` or `uploads` in /data. With `indexer`, this is instead
a worker that shares the volume of `uploads` and indexes its rows. That server lists its rows only once all are indexed.
"""

import os
import signal
import socketserver
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler

ROLE = sys.argv[1]
IS_SQLITE = ROLE != "postgres"
UNINDEXED = "SELECT number FROM entries EXCEPT SELECT number FROM indexed_entries"
if IS_SQLITE:
    import sqlite3
else:
    import psycopg2


def query(statement):
    if IS_SQLITE:
        connection = sqlite3.connect("/data/ledger.db", timeout=20)
    else:
        connection = psycopg2.connect("host=db.internal user=postgres connect_timeout=10 sslmode=disable gssencmode=disable")
    with closing(connection), connection:
        cursor = connection.cursor()
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if ROLE == "uploads" and query(UNINDEXED):
            self.send_error(503, "the worker has not indexed all rows")
        else:
            self.answer("SELECT number, key FROM entries")

    def do_POST(self):
        self.answer(f"INSERT INTO entries (key) VALUES ('{self.path[1:]}') RETURNING number, key")

    def answer(self, statement):
        try:
            status, body = 200, "".join(f"{number} {key}\n" for number, key in query(statement)).encode()
        except Exception as error:
            status, body = 503, repr(error).encode()
        self.send_response_only(status)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)


if os.environ["RELEASE"] == "broken":
    sys.exit("this release is broken")
if IS_SQLITE:
    query("CREATE TABLE IF NOT EXISTS entries (number integer PRIMARY KEY, key text)")
    query("CREATE TABLE IF NOT EXISTS indexed_entries (number integer PRIMARY KEY)")
    assert query("PRAGMA integrity_check") == [("ok",)]
if "migrate" in sys.argv:
    query("CREATE TABLE IF NOT EXISTS entries (number serial PRIMARY KEY, key text)")
else:
    signal.signal(signal.SIGINT, lambda *_: os._exit(0))
    while ROLE == "indexer":
        query(f"INSERT INTO indexed_entries {UNINDEXED}")
        time.sleep(1)
    socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
