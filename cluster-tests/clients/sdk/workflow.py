"""A workflow with both kinds of callbacks. It returns their outcomes."""

from aws_durable_execution_sdk_python import CallbackError, durable_execution


@durable_execution
def handler(event, context):
    approval = context.wait_for_callback(lambda *_: None, name="approval")
    try:
        return [approval, context.create_callback("delivery").result()]
    except CallbackError as error:
        return [approval, str(error)]
