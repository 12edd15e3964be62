"""Assembles stand-ins for the images of Kubernetes' tests, under upstream's names, for `ctr images import`.

    python3 images.py PEERS KUBERNETES_SOURCE OUT.tar

They consist of upstream's test programs in PEERS and of this machine's own programs. The tags are those of
`e2e.test --list-images`.
"""

import hashlib
import io
import json
import re
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

E2E = "registry.k8s.io/e2e-test-images/"
USERS = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n"
GROUPS = "root:x:0:\nnobody:x:65534:\n"
MODES = {"tmp": 0o1777, "usr/local/bin/nnp": 0o4755}
# Four tests look for variables such as `data-1` in the output of `sh -c env`. Debian's busybox shell drops such names,
# unlike that of upstream's image.
SHELL = """#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
    int is_env = count == 3 && !strcmp(words[1], "-c") && !strcmp(words[2], "env");
    return execv("/bin/busybox", is_env ? words + 2 : words);
}"""


@dataclass
class Link:
    target: str


# The content of a path in a layer: a file of this machine, a text, bytes, a symbolic link, or None for a folder.
Entry = Path | str | bytes | Link | None


@dataclass
class Image:
    tags: list[str]
    layers: list[bytes]
    config: dict[str, object]


def program(name: str) -> Path:
    return Path(shutil.which(name) or sys.exit(f"{name} is not in PATH"))


def compiled(source: str) -> bytes:
    with TemporaryDirectory() as folder:
        subprocess.run(["gcc", "-Os", "-static", "-xc", "-o", f"{folder}/out", "-"], input=source.encode(), check=True)
        return Path(folder, "out").read_bytes()


def archive(entries: Mapping[str, Entry]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for path, entry in entries.items():
            info, data = tarfile.TarInfo(path), b""
            if entry is None:
                info.type = tarfile.DIRTYPE
            elif isinstance(entry, Link):
                info.type, info.linkname = tarfile.SYMTYPE, entry.target
            elif isinstance(entry, Path):
                data = entry.read_bytes()
            else:
                data = entry.encode() if isinstance(entry, str) else entry
            info.mode, info.size = MODES.get(path, 0o755), len(data)
            tar.addfile(info, io.BytesIO(data))
    return packed.getvalue()


def busybox_layer() -> bytes:
    commands = subprocess.check_output(["busybox", "--list"], text=True).split()
    return archive({
        **dict.fromkeys(["bin", "etc", "tmp", "root", "var", "var/run", "usr", "home"]),
        **{f"bin/{name}": Link("busybox") for name in commands},
        "bin/busybox": program("busybox"), "bin/sh": compiled(SHELL), "etc/passwd": USERS, "etc/group": GROUPS,
    })


def tools_layer() -> bytes:
    """Its shell is bash, because that of busybox prefers its own commands to those in PATH."""
    names = ["bash", "curl", "dig", "nslookup", "nc.openbsd", "ip", "ss", "getent"]
    needed = subprocess.check_output(["ldd", *map(program, names)], text=True)
    return archive({
        **{f"usr/bin/{name}": program(name) for name in names},
        **{library[1:]: Path(library) for library in re.findall(r"(/\S+) \(0x", needed)},
        "bin/sh": Link("/usr/bin/bash"), "bin/bash": Link("/usr/bin/bash"), "usr/bin/nc": Link("nc.openbsd"),
    })


def web_layer(root: str) -> bytes:
    return archive({
        "serve": f"#!/bin/sh\ntrap 'exit 0' TERM INT\nhttpd -f -p 80 -h /{root} &\nwait\n",
        f"{root}/index.html": "<html><body><h1>It works!</h1></body></html>\n",
    })


def images(peers: Path, source: Path) -> list[Image]:
    tests, busybox, tools = source / "test/images", busybox_layer(), tools_layer()
    agnhost = [busybox, tools, archive({
        "agnhost": peers / "agnhost", "agnhost-2": Link("agnhost"), "uploads": None,
        **{name: tests / "agnhost/porter" / name for name in ["localhost.crt", "localhost.key"]},
        "etc/passwd": USERS + "user-defined-in-image:x:1000:1000::/:/bin/sh\n",
        "etc/group": GROUPS + "user-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n",
    })]
    pause = archive({"pause": compiled((source / "build/pause/linux/pause.c").read_text())})
    nnp, etcd = (archive({f"usr/local/bin/{name}": peers / name}) for name in ["nnp", "etcd"])
    sample = archive({"sample-apiserver": peers / "sample-apiserver"})
    httpd, nginx = web_layer("usr/local/apache2/htdocs"), web_layer("usr/share/nginx/html")
    servers = {"httpd:2.4.38-4": httpd, "httpd:2.4.39-4": httpd, "nginx:1.14-4": nginx, "nginx:1.15-4": nginx}
    pets = {f"{name}:1.7": archive({"data.json": tests / name / "html/data.json"}) for name in ["nautilus", "kitten"]}
    return [
        Image(["registry.k8s.io/pause:3.10.1"], [pause], {"Entrypoint": ["/pause"], "User": "65535:65535"}),
        Image(["registry.k8s.io/etcd:3.6.4-0"], [busybox, etcd], {"Cmd": ["etcd"]}),
        Image([E2E + "busybox:1.37.0-1", E2E + "busybox:1.36.1-1"], [busybox], {"Cmd": ["sh"]}),
        Image([E2E + "nonroot:1.4"], [busybox], {"Cmd": ["sh"], "User": "1234"}),
        Image([E2E + "nonewprivs:1.3"], [busybox, nnp], {"Cmd": ["nnp"]}),
        Image([E2E + "agnhost:2.56"], agnhost, {"Entrypoint": ["/agnhost"], "Cmd": ["pause"]}),
        Image([E2E + "jessie-dnsutils:1.7"], [busybox, tools], {"Cmd": ["bash"]}),
        Image([E2E + "sample-apiserver:1.29.2"], [busybox, sample], {"Entrypoint": ["/sample-apiserver"]}),
        # The label makes two versions of a server two images.
        *(Image([E2E + tag], [busybox, layer], {"Cmd": ["/serve"], "Labels": {"tag": tag}})
          for tag, layer in servers.items()),
        *(Image([E2E + tag], [*agnhost, layer], {"Entrypoint": ["/agnhost"], "Cmd": ["test-webserver"]})
          for tag, layer in pets.items()),
    ]


def main() -> None:
    peers, source, out = map(Path, sys.argv[1:])
    architecture = subprocess.check_output(["go", "env", "GOARCH"], text=True).strip()
    files: dict[str, Entry] = {}
    manifest = []
    for number, image in enumerate(images(peers, source)):
        layers = {hashlib.sha256(layer).hexdigest(): layer for layer in image.layers}
        files.update(layers)
        files[f"{number}.json"] = json.dumps({
            "architecture": architecture, "os": "linux",
            "config": {"Env": ["PATH=/usr/local/bin:/usr/bin:/bin"], **image.config},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in layers]},
        })
        manifest.append({"Config": f"{number}.json", "RepoTags": image.tags, "Layers": list(layers)})
    out.write_bytes(archive({**files, "manifest.json": json.dumps(manifest)}))


if __name__ == "__main__":
    main()
