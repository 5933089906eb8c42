"""The nightly report. It reads the figures of the day from standard input, and fails on a day without orders."""

import json
import sys

if __name__ == "__main__":
    day = json.load(sys.stdin)
    average = day["cents"] / day["orders"] / 100
    print(f"{day['orders']} orders, {average:.2f} on average")
