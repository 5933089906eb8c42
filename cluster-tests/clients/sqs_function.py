"""A Lambda handler for SQS events. It appends each invocation to the file of its queue in $RECORDS.

Bodies that mean something: `bad` always fails; at their first delivery, `once` fails and `hang` does not return; `slow` takes a while.
"""

import json
import os
import time


def process(record):
    is_first = record["attributes"]["ApproximateReceiveCount"] == "1"
    if record["body"] == "bad" or (record["body"] == "once" and is_first):
        raise ValueError("asked to fail")
    if record["body"] == "hang" and is_first:
        time.sleep(600)


def handler(event, context):
    records, start = event["Records"], time.time()
    queue = records[0]["eventSourceARN"].split(":")[-1]
    if records[0]["body"] == "slow":
        time.sleep(0.2)
    call = {"records": records, "arn": context.invoked_function_arn, "start": start, "end": time.time()}
    with open(os.path.join(os.environ["RECORDS"], queue), "ab", buffering=0) as file:
        file.write(json.dumps(call).encode() + b"\n")
    if not queue.startswith("partial"):
        for record in records:
            process(record)
        return None
    from aws_lambda_powertools.utilities import batch

    if queue.endswith(".fifo"):
        processor = batch.SqsFifoPartialProcessor()
    else:
        processor = batch.BatchProcessor(batch.EventType.SQS)
    return batch.process_partial_response(event, process, processor, context)
