"""Runs AWS's runtime client with the search path that AWS documents: the function's code, then its layers."""

import os
import sys

from awslambdaric.__main__ import main

version = f"{sys.version_info.major}.{sys.version_info.minor}"
sys.path[:0] = [os.environ["LAMBDA_TASK_ROOT"], f"/opt/python/lib/python{version}/site-packages", "/opt/python"]
main([sys.argv[0], os.environ["_HANDLER"]])
