"""Event source mappings through boto3: their API, and what the function gets. Leaves one mapping and prints its id."""

import hashlib
import json

from botocore.exceptions import ClientError
from sqs_support import Queue, functions, wait

INVALID, VALIDATION = "InvalidParameterValueException", "ValidationException"
PARTIAL = {"FunctionResponseTypes": ["ReportBatchItemFailures"]}
update, get = functions.update_event_source_mapping, functions.get_event_source_mapping


def refused(code, text, call, **members):
    try:
        call(**members)
    except ClientError as error:
        assert error.response["Error"]["Code"] == code and text in str(error), (members, error)
    else:
        raise AssertionError(f"accepted: {members}")


def listed(**members):
    pages = functions.get_paginator("list_event_source_mappings").paginate(PaginationConfig={"PageSize": 2}, **members)
    return [mapping["UUID"] for page in pages for mapping in page["EventSourceMappings"]]


def filters(*patterns):
    return {"FilterCriteria": {"Filters": [{"Pattern": json.dumps(pattern)} for pattern in patterns]}}


def bad_input_stores_nothing():
    queue, fifo = Queue("refused"), Queue("refused.fifo")
    refused(INVALID, "only SQS", queue.map, EventSourceArn="arn:aws:kinesis:eu-west-1:123456789012:stream/s")
    refused(INVALID, "does not exist", queue.map, EventSourceArn=queue.arn + "-not")
    refused(INVALID, "Function does not exist", queue.map, FunctionName="consumer:none")
    refused(INVALID, "1 seconds is less than Function timeout: 60", Queue("short", 1).map)
    refused(INVALID, "BatchSize is 11", queue.map, BatchSize=11)
    refused(INVALID, "FIFO", fifo.map, BatchSize=11)
    refused(INVALID, "FIFO", fifo.map, MaximumBatchingWindowInSeconds=1)
    refused(INVALID, "body is 1", queue.map, **filters({"body": 1}))
    refused(INVALID, "StartingPosition", queue.map, StartingPosition="LATEST")
    refused(INVALID, "51 Tags", queue.map, Tags={str(n): "" for n in range(51)})
    refused(VALIDATION, "1 to 10000", queue.map, BatchSize=0)
    refused(VALIDATION, "2 to 1000", queue.map, ScalingConfig={"MaximumConcurrency": 1})
    refused(VALIDATION, "Other", queue.map, FunctionResponseTypes=["Other"])
    refused(VALIDATION, "at most 10", queue.map, **filters(*[{"a": [1]}] * 11))
    assert listed() == []


def mapping_is_changed_and_deleted():
    queue = Queue("changed")
    queue.send(["kept"])
    made = queue.map(Enabled=False, Tags={"a": "1"}, ScalingConfig={"MaximumConcurrency": 3}, **filters({"a": [1]}))
    uuid, arn = made["UUID"], made["EventSourceMappingArn"]
    assert (made["State"], made["BatchSize"], made["ScalingConfig"]) == ("Disabled", 10, {"MaximumConcurrency": 3})
    refused("ResourceConflictException", uuid, queue.map)
    refused(INVALID, "BatchSize is 11", update, UUID=uuid, BatchSize=11)
    refused(VALIDATION, "EventCount", update, UUID=uuid, MetricsConfig={"Metrics": ["Other"]})
    update(UUID=uuid, MetricsConfig={"Metrics": ["EventCount"]})
    assert functions.get_event_source_mapping(UUID=uuid)["MetricsConfig"] == {"Metrics": ["EventCount"]}
    functions.tag_resource(Resource=arn, Tags={"b": "2"})
    functions.untag_resource(Resource=arn, TagKeys=["a"])
    assert functions.list_tags(Resource=arn)["Tags"] == {"b": "2"}
    version = functions.publish_version(FunctionName="consumer")["Version"]
    functions.create_alias(FunctionName="consumer", Name="live", FunctionVersion=version)
    update(UUID=uuid, Enabled=True, FunctionName="consumer:live", FilterCriteria={}, ScalingConfig={})
    found = get(UUID=uuid)
    assert found["State"] == "Enabled" and not {"FilterCriteria", "ScalingConfig"} & set(found), found
    queue.wait_for_length(0)
    assert queue.bodies() == ["kept"] and queue.calls()[0]["arn"].endswith(":consumer:live")
    assert listed(EventSourceArn=queue.arn) == listed(FunctionName=found["FunctionArn"]) == [uuid]
    assert listed(FunctionName="other") == []
    assert functions.delete_event_source_mapping(UUID=uuid)["State"] == "Deleting"
    refused("ResourceNotFoundException", uuid, get, UUID=uuid)


def record_has_the_fields_of_lambda():
    queue = Queue("shape")
    sent = {"n": {"DataType": "Number", "StringValue": "7"}, "b": {"DataType": "Binary", "BinaryValue": b"\xff"}}
    queue.send(["für"], MessageAttributes=sent)
    queue.map()
    [record] = wait("a record", queue.records)
    assert all(record.pop(name) for name in ["messageId", "receiptHandle", "md5OfMessageAttributes"])
    assert {"ApproximateReceiveCount", "SentTimestamp", "SenderId"} <= set(record.pop("attributes"))
    lists = {"stringListValues": [], "binaryListValues": []}
    assert record == {
        "body": "für",
        "md5OfBody": hashlib.md5("für".encode()).hexdigest(),
        "messageAttributes": {
            "n": {"dataType": "Number", "stringValue": "7", **lists},
            "b": {"dataType": "Binary", "binaryValue": "/w==", **lists},
        },
        "eventSource": "aws:sqs",
        "eventSourceARN": queue.arn,
        "awsRegion": "eu-west-1",
    }, record


def window_collects_a_batch():
    queue = Queue("window")
    queue.map(BatchSize=25, MaximumBatchingWindowInSeconds=300)
    queue.send(range(3))
    wait("three are received", lambda: queue.attributes()["ApproximateNumberOfMessagesNotVisible"] == "3")
    queue.send(range(22))
    queue.wait_for_length(0)
    assert [len(call["records"]) for call in queue.calls()] == [25]


def filters_delete_other_messages():
    queue = Queue("filtered")
    uuid = queue.map(**filters({"body": {"n": [{"numeric": [">", 1]}]}}, {"body": [{"prefix": "keep"}]}))["UUID"]
    queue.send(['{"n": 1}', '{"n": 2}', "keep this", "other"])
    queue.wait_for_length(0)
    update(UUID=uuid, **filters({"body": ["other"]}))
    queue.send(["keep this", "other"])
    queue.wait_for_length(0)
    assert queue.bodies() == ['{"n": 2}', "keep this", "other"], queue.bodies()


def error_returns_the_whole_batch():
    queue = Queue("whole")
    queue.send(["good", "once"])
    queue.map()
    queue.expire(wait("a batch", queue.records))
    queue.wait_for_length(0)
    assert queue.bodies() == ["good", "once"] * 2, queue.bodies()


def reported_failure_ends_in_the_dead_letter_queue():
    dead = Queue("dead")
    queue = Queue("partial", RedrivePolicy=json.dumps({"deadLetterTargetArn": dead.arn, "maxReceiveCount": 2}))
    queue.send(["good", "once", "bad"])
    queue.map(**PARTIAL)
    for left in [2, 1]:
        queue.wait_for_length(left)
        queue.expire(queue.records()[-left:])
    dead.wait_for_length(1)
    assert queue.bodies() == ["good", "once", "bad", "once", "bad"], queue.bodies()


def failure_blocks_only_its_fifo_group():
    queue = Queue("partial.fifo")
    queue.send([1, "once", 3, 4, 5, 6, 7, 8], MessageGroupId="a")
    queue.map(BatchSize=3, **PARTIAL)
    queue.wait_for_length(7)
    queue.send(["b"], MessageGroupId="b")
    queue.wait_for_length(7)
    queue.expire(queue.records()[1:3])
    queue.wait_for_length(0)
    assert " ".join(queue.bodies()) == "1 once 3 b once 3 4 5 6 7 8", queue.bodies()


def maximum_concurrency_holds():
    queue = Queue("limited")
    queue.send(["slow"] * 8)
    queue.map(BatchSize=1, ScalingConfig={"MaximumConcurrency": 2})
    queue.wait_for_length(0)
    calls = queue.calls()
    most = max(sum(other["start"] <= call["start"] < other["end"] for other in calls) for call in calls)
    assert len(calls) == 8 and most <= 2, most


def deleted_function_takes_its_mappings():
    uuid = Queue("left").map(FunctionName="other", Enabled=False)["UUID"]
    assert len(set(listed())) == 8
    functions.delete_function(FunctionName="consumer")
    assert listed() == [uuid]


for check in [
    bad_input_stores_nothing,
    mapping_is_changed_and_deleted,
    record_has_the_fields_of_lambda,
    window_collects_a_batch,
    filters_delete_other_messages,
    error_returns_the_whole_batch,
    reported_failure_ends_in_the_dead_letter_queue,
    failure_blocks_only_its_fifo_group,
    maximum_concurrency_holds,
    deleted_function_takes_its_mappings,
]:
    check()
    print("ok:", check.__name__)
print(*listed())
