"""`hearth migrate aws` with moto as the account. The third argument is the program."""

import json
import subprocess
import sys

import account
from common import ENDPOINT, ROLE, archive, check, client, create, hearth, invoke

aws = client("lambda", account.URL)
aws.meta.events.register("provide-client-params.lambda.*", account.keep_archive)
ORDERS = {"FunctionName": "orders"}
QUEUE = "arn:aws:sqs:us-east-1:123456789012:orders"
BUS = "arn:aws:events:us-east-1:123456789012:event-bus/default"


def source(number):
    return f"import os, shared\ndef handler(event, context): return [{number}, shared.VALUE, os.environ['PASSWORD']]"


def migrate(*arguments, code=0):
    command = [sys.argv[3], "migrate", "aws", "--functions-api", ENDPOINT, "--endpoint-url", account.URL, "--region", "us-east-1"]
    account.methods.clear()
    run = subprocess.run([*command, *arguments], capture_output=True, text=True, check=False)
    assert run.returncode == code and "hunter2" not in run.stdout + run.stderr, run.stdout + run.stderr
    assert account.methods <= {"GET"}, account.methods
    return run.stdout or run.stderr


def changes(*arguments, code=0):
    steps = json.loads(migrate("--json", *arguments, code=code))["steps"]
    return [f"{step['action']} {step['resource']}" for step in steps if step["action"] not in ("keep", "skip")]


def mappings():
    return [(each["FunctionArn"].split(":function:")[1], each["BatchSize"], each["State"]) for each in hearth.list_event_source_mappings()["EventSourceMappings"]]


client("iam", account.URL).create_role(RoleName="app", AssumeRolePolicyDocument="{}")
client("sqs", account.URL).create_queue(QueueName="orders")
client("kinesis", account.URL).create_stream(StreamName="clicks", ShardCount=1)
layers = [aws.publish_layer_version(LayerName="shared", Content={"ZipFile": archive({"python/shared.py": f"VALUE = {n}"})}) for n in (10, 20)]
variables = {"Variables": {"PASSWORD": "hunter2"}}
create(aws, "orders", source(1), Layers=[layers[0]["LayerVersionArn"]], Environment=variables, MemorySize=256, Tags={"team": "shop"})
for number in (2, 3, 4):
    aws.publish_version(**ORDERS)
    aws.update_function_code(**ORDERS, ZipFile=archive({"app.py": source(number)}))
live = aws.create_alias(**ORDERS, Name="live", FunctionVersion="2", RoutingConfig={"AdditionalVersionWeights": {"3": 0.25}})
aws.create_alias(**ORDERS, Name="dev", FunctionVersion="$LATEST")
account.provisioned["orders"] = [{"FunctionArn": live["AliasArn"], "RequestedProvisionedConcurrentExecutions": 1}]
aws.put_function_concurrency(**ORDERS, ReservedConcurrentExecutions=20)
account.dead_letter_targets["orders"] = QUEUE
aws.create_event_source_mapping(**ORDERS, EventSourceArn=QUEUE, BatchSize=5)
create(aws, "web", "def handler(event, context): return 'web'", VpcConfig={"SubnetIds": ["subnet-1"], "SecurityGroupIds": ["sg-1"]})
aws.create_function_url_config(FunctionName="web", AuthType="AWS_IAM", InvokeMode="BUFFERED", Cors={"AllowOrigins": ["*"]})
aws.create_event_source_mapping(FunctionName="web", EventSourceArn="arn:aws:kinesis:us-east-1:123456789012:stream/clicks")
aws.add_permission(FunctionName="web", StatementId="s3", Action="lambda:InvokeFunction", Principal="s3.amazonaws.com", SourceArn="arn:aws:s3:::in")
aws.create_function(FunctionName="image", Role=ROLE, PackageType="Image", Code={"ImageUri": account.IMAGE}, ImageConfig={"Command": ["run"]})
# It is copied after the function whose destination it is.
web = aws.get_function(FunctionName="web")["Configuration"]["FunctionArn"]
both = {"OnSuccess": {"Destination": web}, "OnFailure": {"Destination": QUEUE}}
aws.put_function_event_invoke_config(**ORDERS, MaximumRetryAttempts=1, DestinationConfig=both)
aws.put_function_event_invoke_config(FunctionName="web", DestinationConfig={"OnFailure": {"Destination": BUS}})

account.failures.append(403)
assert "not now" in migrate(code=77)
assert "space of the credential" in migrate("--space", "other", code=64)
account.failures.append(429)
print(plan := migrate())
for left in ["VpcConfig", "stream/clicks", "arn:aws:s3:::in", "event-bus/default", "1 that no alias", "Role"]:
    assert any(line.startswith("skip") and left in line for line in plan.splitlines()), left
planned = changes()
check("a plan changes nothing", (hearth.list_functions()["Functions"], hearth.list_layers()["Layers"]), ([], []))
check("the plan is carried out", changes("--apply"), planned)
check("code, layer and environment", [invoke(name)[0] for name in ["orders:1", "orders:2", "orders"]], [[n, 10, "hunter2"] for n in (2, 3, 4)])
alias = hearth.get_alias(**ORDERS, Name="live")
check("alias", (alias["FunctionVersion"], alias["RoutingConfig"]["AdditionalVersionWeights"]), ("1", {"2": 0.25}))
orders = hearth.get_function(**ORDERS)
check("settings", (orders["Configuration"]["MemorySize"], orders["Tags"], *orders["Concurrency"].values()), (256, {"team": "shop"}, 20))
check("provisioned", hearth.get_provisioned_concurrency_config(**ORDERS, Qualifier="live")["RequestedProvisionedConcurrentExecutions"], 1)
check("alias of $LATEST", hearth.get_alias(**ORDERS, Name="dev")["FunctionVersion"], "$LATEST")
delivery = hearth.get_function_event_invoke_config(**ORDERS)
check("retries", delivery["MaximumRetryAttempts"], 1)
destinations = [delivery["DestinationConfig"][outcome]["Destination"] for outcome in ("OnSuccess", "OnFailure")]
check("destinations", destinations, [hearth.get_function(FunctionName="web")["Configuration"]["FunctionArn"], QUEUE])
check("dead letters", orders["Configuration"]["DeadLetterConfig"], {"TargetArn": QUEUE})
check("URL", hearth.get_function_url_config(FunctionName="web")["AuthType"], "AWS_IAM")
check("image", hearth.get_function(FunctionName="image")["Code"]["ImageUri"], account.IMAGE)
check("the newest layer", hearth.get_layer_version(LayerName="shared", VersionNumber=2)["Content"]["CodeSha256"], layers[1]["Content"]["CodeSha256"])
check("the mapping is disabled", mappings(), [("orders", 5, "Disabled")])
check("a second run changes nothing", (changes("--apply"), hearth.get_function(**ORDERS)["Configuration"]), ([], orders["Configuration"]))

aws.update_function_code(**ORDERS, ZipFile=archive({"app.py": source(5)}))
found = changes("--apply", "--enable-event-sources", "missing", "orders", code=1)
check("a failure stops no other function", found, ["update function orders", "update event-source orders", "fail function missing"])
check("the update", (invoke("orders")[0][0], changes("--apply"), mappings()), (5, [], [("orders", 5, "Enabled")]))
print("ok: all")
