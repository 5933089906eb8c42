"""Greets the name in the event."""

import os


def handler(event: dict[str, str], _context: object) -> str:
    return f"{os.environ['GREETING']}, {event['name']}"
