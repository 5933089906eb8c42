"""Handles each event `file.uploaded`."""

from typing import Any

import hearth


def process(file: dict[str, Any], context: hearth.Context) -> None:
    print(f"processed {file['name']}: {file['size']} bytes, SHA-256 {file['sha256']}")


if __name__ == "__main__":
    hearth.serve(process)
