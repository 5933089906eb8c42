# A function with an alias, whose asynchronous calls report their results to an SQS queue.

terraform {
  required_providers {
    aws = {
      source  = "registry.terraform.io/hashicorp/aws"
      version = "~> 6.0"
    }
  }
}

variable "hearth_url" {
  description = "The functions API of any node."
  type        = string
  default     = "http://127.0.0.1:3000"
}

variable "queue_arn" {
  description = "The SQS queue that gets the results."
  type        = string
}

provider "aws" {
  region = "us-east-1"

  # These checks would call STS, IAM and the metadata service of AWS.
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  skip_metadata_api_check     = true

  endpoints {
    lambda = var.hearth_url
  }
}

resource "aws_lambda_function" "greet" {
  function_name    = "greet"
  runtime          = "python3.12"
  handler          = "app.handler"
  role             = "arn:aws:iam::000000000000:role/unused"
  filename         = "app.zip"
  source_code_hash = filebase64sha256("app.zip")
  timeout          = 30
  publish          = true

  environment {
    variables = { GREETING = "Hello" }
  }
}

resource "aws_lambda_alias" "live" {
  name             = "live"
  function_name    = aws_lambda_function.greet.function_name
  function_version = aws_lambda_function.greet.version
}

resource "aws_lambda_function_event_invoke_config" "live" {
  function_name          = aws_lambda_function.greet.function_name
  qualifier              = aws_lambda_alias.live.name
  maximum_retry_attempts = 1

  destination_config {
    on_success {
      destination = var.queue_arn
    }
    on_failure {
      destination = var.queue_arn
    }
  }
}
