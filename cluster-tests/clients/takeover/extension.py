#!/var/lang/bin/python3
"""An extension that prints its events and its telemetry. After an invocation it works for WORK seconds, or exits if CRASH is set."""

import http.client
import http.server
import json
import os
import socketserver
import sys
import threading
import time

api = http.client.HTTPConnection(os.environ["AWS_LAMBDA_RUNTIME_API"])
headers = {"Lambda-Extension-Name": os.path.basename(__file__), "Lambda-Extension-Accept-Feature": "accountId"}
runtime_done = threading.Semaphore(0)


def show(kind, record):
    os.write(1, f"{json.dumps([kind, record])}\n".encode())


def call(method, path, body=None):
    api.request(method, path, body and json.dumps(body), headers)
    answer = api.getresponse()
    if identifier := answer.headers["Lambda-Extension-Identifier"]:
        headers["Lambda-Extension-Identifier"] = identifier
    return json.load(answer)


def subscribe(uri, delay_ms):
    members = {"types": ["platform", "function"], "buffering": {"timeoutMs": delay_ms}, "destination": {"protocol": "HTTP", "URI": uri}}
    return call("PUT", "/2022-07-01/telemetry", {"schemaVersion": "2022-12-13"} | members)


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        for event in json.loads(self.rfile.read(int(self.headers["Content-Length"]))):
            show(event["type"], event["record"])
            if event["type"] == "platform.runtimeDone":
                runtime_done.release()
        self.send_response_only(200)
        self.end_headers()


show("refused", call("GET", "/2020-01-01/extension/event/next"))
show("registered", call("POST", "/2020-01-01/extension/register", {"events": ["INVOKE", "SHUTDOWN"]}))
show("refused", call("POST", "/2020-01-01/extension/register", {"events": []}))
threading.Thread(target=socketserver.TCPServer(("sandbox.localdomain", 4243), Receiver).serve_forever, daemon=True).start()
show("refused", subscribe("http://localhost:4243", 25))
show("refused", subscribe("http://sandbox.localdomain:4243", 1))
subscribe("http://sandbox.localdomain:4243", 25)
while True:
    event = call("GET", "/2020-01-01/extension/event/next")
    show(event["eventType"], event)
    if event["eventType"] == "SHUTDOWN":
        break
    runtime_done.acquire()
    if "CRASH" in os.environ:
        sys.exit(1)
    time.sleep(float(os.environ.get("WORK", 0)))
    show("finished", event["requestId"])
