#!/usr/bin/env python3
"""Prints the slowest tests of a nextest run.

usage: scripts/slowest-tests.py JUNIT_FILE
"""

import sys
from xml.etree import ElementTree

COUNT = 50


def main(path: str) -> None:
    run = ElementTree.parse(path).getroot()
    tests = [(float(test.attrib["time"]), test.attrib["classname"], test.attrib["name"]) for test in run.iter("testcase")]
    slowest = sorted(tests, reverse=True)[:COUNT]
    print(f"\nThe {len(slowest)} slowest of {len(tests)} tests, which ran for {float(run.attrib['time']):.0f} s:")
    for seconds, binary, name in slowest:
        print(f"{seconds:7.1f} s  {binary} {name}")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
