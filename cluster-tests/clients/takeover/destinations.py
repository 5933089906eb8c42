"""Asynchronous calls that fail reach queues and topics of an account, by the settings of their function or alias."""

import json

from account import URL
from common import check, client, create, hearth, until

sqs, sns = client("sqs", URL), client("sns", URL)
F = {"FunctionName": "f"}


def queue(name):
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    return url, sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]


def receive(url):
    (message,) = until("a message arrives", lambda: sqs.receive_message(QueueUrl=url, MessageAttributeNames=["All"]).get("Messages"))
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    return json.loads(message["Body"]), {name: value["StringValue"] for name, value in message.get("MessageAttributes", {}).items()}


(failed, failed_arn), (dead, dead_arn) = queue("failed"), queue("dead")
topic = sns.create_topic(Name="dead")["TopicArn"]
sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=dead_arn, Attributes={"RawMessageDelivery": "true"})
create(hearth, "f", "def handler(event, context): raise ValueError('a & b')", Publish=True)
hearth.create_alias(**F, Name="live", FunctionVersion="1")

for qualifier, retries, target in [("$LATEST", 0, topic), ("live", 1, dead_arn)]:
    hearth.update_function_configuration(**F, DeadLetterConfig={"TargetArn": target})
    destinations = {"OnFailure": {"Destination": failed_arn}}
    hearth.put_function_event_invoke_config(**F, Qualifier=qualifier, MaximumRetryAttempts=retries, DestinationConfig=destinations)
    answer = hearth.invoke(**F, Qualifier=qualifier, InvocationType="Event", Payload='{"n": "1+1"}')
    record, _ = receive(failed)
    check(f"attempts of {qualifier}", record["requestContext"]["approximateInvokeCount"], retries + 1)
    check("the record", (record["requestPayload"], record["responsePayload"]["errorType"]), ({"n": "1+1"}, "ValueError"))
    attributes = {"RequestID": answer["ResponseMetadata"]["RequestId"], "ErrorCode": "200", "ErrorMessage": "a & b"}
    check(f"the dead letter through {target}", receive(dead), ({"n": "1+1"}, attributes))

print("ok: all")
