#!/bin/sh
# Starts the runtime of the stand-in base image for Python.
exec ${AWS_LAMBDA_EXEC_WRAPPER:+"$AWS_LAMBDA_EXEC_WRAPPER"} /var/lang/bin/python3 /var/runtime/bootstrap.py
