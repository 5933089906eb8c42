"""Sends `count` messages through a mapping and kills the polling node halfway. With `compares`, a plain boto3 consumer follows."""

import os
import signal
import threading
import time
import urllib.request
from collections import Counter

from sqs_support import ARGS, Queue, sqs, wait

COUNT, VISIBILITY = ARGS["count"], ARGS["visibility"]
# Each request costs moto time for each message in the queue.
DEPTH = 100


def polling(nodes):
    def polls(node):
        with urllib.request.urlopen(node["config"] + "/metrics") as metrics:
            (line,) = (line for line in metrics if line.startswith(b"hearth_event_source_pollers "))
        return float(line.split()[1]) == 1

    found = [node for node in nodes if polls(node)]
    assert len(found) <= 1, found
    return found


def feed(queue, numbers):
    for start in range(0, len(numbers), DEPTH):
        wait("room in the queue", lambda: queue.length() <= DEPTH)
        queue.send(numbers[start : start + DEPTH])


def report(name, bodies, started):
    seen = Counter(bodies)
    times = [seen[str(number)] for number in range(COUNT)]
    repeated, seconds = sum(count > 1 for count in times), time.monotonic() - started
    print(f"{name}: {COUNT} sent, {times.count(0)} lost, {repeated} more than once, {seconds:.0f} s")
    return times.count(0)


def through_mapping():
    queue, nodes, started = Queue("mapped", VISIBILITY), ARGS["nodes"], time.monotonic()
    queue.map()
    [first] = wait("a node polls", lambda: polling(nodes))
    half = COUNT // 2
    feed(queue, range(half))
    # At least this batch is unfinished when the node dies.
    queue.send([*range(half, half + 9), "hang"])
    wait("the batch runs", lambda: "hang" in queue.bodies())
    assert polling(nodes) == [first]
    os.kill(first["pid"], signal.SIGKILL)
    killed = time.monotonic()
    nodes.remove(first)
    [second] = wait("another node polls", lambda: polling(nodes))
    print(f"killed {first['name']}; {second['name']} polls after {time.monotonic() - killed:.1f} s")
    feed(queue, range(half + 9, COUNT))
    queue.wait_for_length(0)
    assert polling(nodes) == [second]
    return report("mapping", queue.bodies(), started)


def through_boto3():
    queue, bodies, started, done = Queue("plain", VISIBILITY), [], time.monotonic(), threading.Event()

    def consume():
        while not done.is_set():
            got = sqs.receive_message(QueueUrl=queue.url, MaxNumberOfMessages=10, WaitTimeSeconds=1).get("Messages", [])
            bodies.extend(message["Body"] for message in got)
            if got:
                entries = [{"Id": one["MessageId"], "ReceiptHandle": one["ReceiptHandle"]} for one in got]
                sqs.delete_message_batch(QueueUrl=queue.url, Entries=entries)

    for _ in range(5):
        threading.Thread(target=consume, daemon=True).start()
    feed(queue, range(COUNT))
    queue.wait_for_length(0)
    done.set()
    report("boto3, 5 threads, not killed", bodies, started)


lost = through_mapping()
if ARGS["compares"]:
    through_boto3()
assert lost == 0
