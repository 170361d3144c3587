"""A registry of one image, lab/pulled, made of a directory: as much of the protocol as a pull needs."""

import gzip
import hashlib
import io
import json
import platform
import sys
import tarfile
from http.server import BaseHTTPRequestHandler, HTTPServer

TYPE = "application/vnd.docker."
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def part(kind, data):
    return {"mediaType": TYPE + kind, "size": len(data), "digest": digest(data)}


packed = io.BytesIO()
with tarfile.open(fileobj=packed, mode="w") as archive:
    archive.add(sys.argv[1], arcname=".")
layer = gzip.compress(packed.getvalue())
machine = platform.machine()
config = json.dumps(
    {
        "architecture": ARCHITECTURES.get(machine, machine),
        "os": "linux",
        "config": {},
        "rootfs": {"type": "layers", "diff_ids": [digest(packed.getvalue())]},
    }
).encode()
manifest = json.dumps(
    {
        "schemaVersion": 2,
        "mediaType": TYPE + "distribution.manifest.v2+json",
        "config": part("container.image.v1+json", config),
        "layers": [part("image.rootfs.diff.tar.gzip", layer)],
    }
).encode()
BLOBS = {digest(data): data for data in (config, layer, manifest)}


class Registry(BaseHTTPRequestHandler):
    # containerd tries TLS first, and falls back to HTTP only if the refusal has a status line.
    default_request_version = "HTTP/1.0"

    def do_GET(self):
        name = self.path.rsplit("/", 1)[1]
        data = {"": b"{}", "latest": manifest}.get(name, BLOBS.get(name))
        self.send_response(200 if data is not None else 404)
        data = data or b""
        kind = TYPE + "distribution.manifest.v2+json" if data == manifest else "application/octet-stream"
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(data)))
        self.send_header("Docker-Content-Digest", digest(data))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(data)

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


HTTPServer(("127.0.0.1", 5000), Registry).serve_forever()
