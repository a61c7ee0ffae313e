"""Adds a manifest.json to an OCI layout, without which `docker load` refuses its archive.

Usage: docker_manifest.py LAYOUT NAME
"""

import json
import sys
from pathlib import Path


def blob(descriptor: dict[str, str]) -> str:
    return "blobs/" + descriptor["digest"].replace(":", "/")


def main(layout: Path, name: str) -> None:
    index = json.loads((layout / "index.json").read_text())
    manifest = json.loads((layout / blob(index["manifests"][0])).read_text())
    layers = [blob(layer) for layer in manifest["layers"]]
    image = {"Config": blob(manifest["config"]), "RepoTags": [name], "Layers": layers}
    (layout / "manifest.json").write_text(json.dumps([image]))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
