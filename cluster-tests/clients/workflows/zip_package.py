"""Creates a durable function from a zip archive that has the SDK, as on AWS, and runs it in a container.

usage: zip_package.py NODES
"""

import io
import json
import sys
import zipfile
from pathlib import Path

import boto3

PACKAGES = ["aws_durable_execution_sdk_python", "boto3", "botocore", "dateutil", "jmespath", "s3transfer", "urllib3"]
HANDLER = """
from aws_durable_execution_sdk_python import durable_execution
from aws_durable_execution_sdk_python.config import Duration

@durable_execution
def handler(event, context):
    doubled = context.step(lambda _: event * 2)
    context.wait(Duration.from_seconds(1))
    return doubled + 2
"""


def archive():
    library, content = Path(boto3.__file__).parent.parent, io.BytesIO()
    with zipfile.ZipFile(content, "w") as zipped:
        zipped.writestr("main.py", HANDLER)
        paths = [path for package in PACKAGES for path in (library / package).rglob("*")]
        for path in [*paths, *library.glob("six.py")]:
            name = path.relative_to(library)
            is_other_service = name.parts[1:2] == ("data",) and len(name.parts) > 3 and name.parts[2] != "lambda"
            if path.is_file() and path.suffix != ".pyc" and not is_other_service:
                zipped.write(path, name)
    return content.getvalue()


endpoint = json.loads(sys.argv[1])[0]["functions"].rstrip("/")
api = boto3.client("lambda", "us-east-1", endpoint_url=endpoint, aws_access_key_id="a", aws_secret_access_key="b")
created = api.create_function(
    FunctionName="flow",
    Runtime="python3.12",
    Role="arn:aws:iam::000000000000:role/flow",
    Handler="main.handler",
    Code={"ZipFile": archive()},
    Environment={"Variables": {"AWS_EC2_METADATA_DISABLED": "true"}},
    Timeout=60,
    MemorySize=256,
    DurableConfig={"ExecutionTimeout": 600},
    Publish=True,
)
assert created["DurableConfig"] == {"ExecutionTimeout": 600, "RetentionPeriodInDays": 14}, created
answer = api.invoke(FunctionName="flow:1", Payload=b"20")
result = answer["Payload"].read()
assert result == b"42", result
execution = api.get_durable_execution(DurableExecutionArn=answer["DurableExecutionArn"])
assert (execution["Status"], execution["Version"]) == ("SUCCEEDED", "1"), execution
print("ok: all")
