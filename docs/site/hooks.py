"""Adapts the pages, which are written for a view of the repository, to the site. MkDocs calls `on_page_markdown`."""

import json
import logging
import re
from pathlib import Path
from typing import Any

DOCS = Path(__file__).resolve().parent.parent
# A block of code, which stays as it is, or a link to a relative path.
CODE_OR_LINK = re.compile(
    r"^```.*?^```|\[(?P<text>[^\[\]]+)\]\((?P<path>[^:#)\s]+)(#[^)\s]*)?\)",
    re.MULTILINE | re.DOTALL,
)
METHODS = ("get", "head", "post", "put", "patch", "delete", "options")

# In strict mode, a warning of a logger below `mkdocs` fails the build.
log = logging.getLogger("mkdocs.hooks")


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    """Returns the text of a page for the site."""
    name: str = page.file.src_uri
    markdown = CODE_OR_LINK.sub(lambda found: unlink_source(found, name), markdown)
    if name.startswith("adr/"):
        # The search lists the manual before the reasons for it.
        page.meta["search"] = {"boost": 0.2}
    if name == "reference/http-api.md":
        markdown += list_operations()
    return markdown


def unlink_source(found: re.Match[str], page: str) -> str:
    """Replaces a link to a file outside docs/ by its path: the site has no such files."""
    if found["path"] is None:
        return found[0]
    target = (DOCS / page).parent.joinpath(found["path"]).resolve()
    if target.is_relative_to(DOCS):
        return found[0]
    if not (target.exists() and target.is_relative_to(DOCS.parent)):
        log.warning("%s links to %s, which the repository lacks", page, found["path"])
        return found[0]
    path = target.relative_to(DOCS.parent).as_posix()
    if path.endswith(found["text"].strip("`")):
        return f"`{path}`"
    return f"{found['text']} (`{path}`)"


def list_operations() -> str:
    """Returns a section with the operations of openapi.json, so that the search finds them."""
    paths = json.loads((DOCS / "openapi.json").read_text(encoding="utf-8"))["paths"]
    rows = [
        f"| `{method.upper()} {path}` | {item[method]['summary']} |\n"
        for path, item in sorted(paths.items())
        for method in METHODS
        if method in item
    ]
    return "\n## All operations\n\n| request | |\n|---|---|\n" + "".join(rows)
