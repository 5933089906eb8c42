"""For the tests of event source mappings: moto as SQS in this process, and what sqs_function.py recorded.

The only argument of a test is JSON: `port` for moto, `records` (a directory) and `nodes`.
"""

import json
import logging
import sys
import threading
import time
from pathlib import Path

import boto3
from botocore.config import Config
from moto.server import create_backend_app
from moto.sqs.models import SQSBackend
from werkzeug.serving import make_server

ARGS = json.loads(sys.argv[1])


def start_moto():
    """Moto's queues are not thread-safe, so it handles one request at a time, and a long poll is a series of short ones."""
    app, lock, receive = create_backend_app("sqs"), threading.Condition(), SQSBackend.receive_message

    def long_poll(backend, queue, count, wait, *rest):
        until = time.monotonic() + wait
        while not (messages := receive(backend, queue, count, 0, *rest)) and time.monotonic() < until:
            lock.wait(0.05)
        return messages

    def serve(environ, start_response):
        with lock:
            return app(environ, start_response)

    SQSBackend.receive_message = long_poll
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = make_server("127.0.0.1", ARGS["port"], serve, threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def client(service, url):
    config = Config(parameter_validation=False, retries={"total_max_attempts": 1})
    return boto3.client(service, endpoint_url=url, region_name="eu-west-1", config=config)


start_moto()
sqs = client("sqs", f"http://127.0.0.1:{ARGS['port']}")
functions = client("lambda", ARGS["nodes"][0]["functions"])


def wait(what, probe, seconds=60):
    until = time.monotonic() + seconds
    while not (found := probe()):
        assert time.monotonic() < until, f"not within {seconds} s: {what}"
        time.sleep(0.1)
    return found


class Queue:
    def __init__(self, name, visibility=600, **attributes):
        attributes["VisibilityTimeout"] = str(visibility)
        self.name, self.sent = name, 0
        if name.endswith(".fifo"):
            attributes["FifoQueue"] = "true"
        self.url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
        self.arn = self.attributes()["QueueArn"]

    def attributes(self):
        return sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=["All"])["Attributes"]

    def length(self):
        found = self.attributes()
        return sum(int(found["ApproximateNumberOfMessages" + state]) for state in ["", "NotVisible"])

    def wait_for_length(self, length):
        wait(f"{self.name} has {length} messages", lambda: self.length() == length)

    def send(self, bodies, **more):
        entries = []
        for body in bodies:
            self.sent += 1
            entries.append({"Id": str(self.sent), "MessageBody": str(body), **more})
            if "MessageGroupId" in more:
                entries[-1]["MessageDeduplicationId"] = str(self.sent)
        for start in range(0, len(entries), 10):
            assert not sqs.send_message_batch(QueueUrl=self.url, Entries=entries[start : start + 10]).get("Failed")

    def map(self, **members):
        return functions.create_event_source_mapping(**{"EventSourceArn": self.arn, "FunctionName": "consumer", **members})

    def calls(self):
        path = Path(ARGS["records"], self.name)
        return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []

    def records(self):
        return [record for call in self.calls() for record in call["records"]]

    def bodies(self):
        return [record["body"] for record in self.records()]

    def expire(self, records):
        """Ends the visibility timeout of received messages."""
        handles = [record["receiptHandle"] for record in records]
        entries = [{"Id": str(n), "ReceiptHandle": handle, "VisibilityTimeout": 0} for n, handle in enumerate(handles)]
        assert not sqs.change_message_visibility_batch(QueueUrl=self.url, Entries=entries).get("Failed")
