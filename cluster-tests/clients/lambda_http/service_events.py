"""Emits events for the function `parser` (parsers.js), and reads what it got with Powertools for Python."""

import json
import os
from pathlib import Path

from aws_lambda_powertools.utilities.data_classes import S3Event
from aws_lambda_powertools.utilities.parser import models, parse
from common import check, configure, send, set_format, until

received = Path(os.environ["RECEIVED"])


def emit(data, **attributes):
    event = {"specversion": "1.0", "id": "e1", "type": "order.placed", "source": "shop", "data": data, **attributes}
    response = send("/", "POST", [("content-type", "application/cloudevents+json")], json.dumps(event).encode())
    assert response.status == 202, response.read()


def deliver(event_format, data, **attributes):
    set_format("parser", event_format)
    received.unlink(missing_ok=True)
    emit(data, time="2020-03-04T21:03:58.39+02:00", **attributes)
    until(f"Powertools for TypeScript accepts {event_format}", received.exists)
    return json.loads(received.read_text())


configure("POST", "subscriptions", {"event": "order.placed", "functionId": "parser"})

event = parse(deliver("eventbridge", {"n": 7}, detailtype="Order Placed"), models.EventBridgeModel)
check("EventBridgeModel", (event.detail_type, event.source, event.region, event.detail), ("Order Placed", "shop", "eu-west-1", {"n": 7}))

sns = parse(deliver("sns", {"n": 7}, subject="order", tenant="a"), models.SnsModel).Records[0].Sns
check("SnsModel", (json.loads(sns.Message), sns.Subject, sns.MessageAttributes["tenant"].Value), ({"n": 7}, "order", "a"))

for more, size in [({"size": 5, "eTag": "e"}, 5), ({}, 0), ({"eventName": "ObjectRemoved:Delete"}, None)]:
    event = deliver("s3", {"bucket": "photos", "key": "a/b c+ü.png", **more})
    s3 = parse(event, models.S3Model).Records[0].s3
    check(f"S3Model with {more}", (s3.bucket.name, s3.object.size, S3Event(event).object_key), ("photos", size, "a/b c+ü.png"))

emit({"bucket": "photos"})
until("an event without a key is a dead letter", lambda: "data.key is null" in str(configure("GET", "dead-letters")))
