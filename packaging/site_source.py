"""Writes the pages and settings from which Zensical builds the site. The menu comes from docs/README.md.

Usage: site_source.py FOLDER
"""

import json
import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LINK = re.compile(r"\[([^]]+)]\(([^)#:]+)(?:#[^)]*)?\)")
PROJECT_PAGES = ["CONTRIBUTING.md", "SECURITY.md", "CHANGELOG.md", "THIRD_PARTY_NOTICES.md"]
SETTINGS = {
    "site_name": "cryptorun",
    "docs_dir": "source",
    "site_dir": "html",
    "theme": {"font": False, "features": ["navigation.sections", "navigation.footer", "content.code.copy"]},
    "markdown_extensions": ["tables", "pymdownx.superfences", {"toc": {"permalink": True}}],
}


def submenus(part: str) -> list[object]:
    """Returns a submenu for each list item in a part of the table of contents."""
    items = re.findall(r"(?m)^(?:\d+\.|-) ([^:]+): (.*)$", part)
    return [{title: [{name: f"docs/{page}"} for name, page in LINK.findall(links)]} for title, links in items]


def menu() -> list[object]:
    contents = (ROOT / "docs/README.md").read_text()
    guide, reference = (submenus(it) for it in contents.split("\n## ")[1:])
    for title, folder in (("Runbooks", "runbooks"), ("Decision records", "adr")):
        pages = [f"{folder}/{it.name}" for it in sorted((ROOT / "docs" / folder).glob("*.md"))]
        reference.append({title: [f"docs/{it}" for it in pages if f"({it})" not in contents]})
    if unlisted := [it.name for it in (ROOT / "docs").glob("*.md") if f"{it.name})" not in contents]:
        sys.exit(f"docs/README.md does not list {unlisted}")
    parts = {"Home": "README.md", "Contents": "docs/README.md", "Guide": guide, "Reference": reference}
    return [{title: part} for title, part in {**parts, "Project": PROJECT_PAGES}.items()]


def copy(file: Path, source: Path) -> None:
    """Copies a file and those that it links to. They keep their places, so that links work as in the repository."""
    target = source / file.relative_to(ROOT)
    if target.exists():
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    if file.suffix != ".md":
        shutil.copy(file, target)
        return
    text = file.read_text()
    # The words that say who types a block and where, such as `as ben`, become its title.
    target.write_text(re.sub(r"(?m)^```console (.+)$", r'```console title="\1"', text))
    for _, link in LINK.findall(text):
        linked = (file.parent / link).resolve()
        if not linked.is_file():
            sys.exit(f"{file.relative_to(ROOT)} links to {link}, which is not a file")
        copy(linked, source)


def main(folder: Path) -> None:
    for page in [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]:
        copy(page, folder / "source")
    (folder / "mkdocs.yml").write_text(json.dumps({**SETTINGS, "nav": menu()}))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
