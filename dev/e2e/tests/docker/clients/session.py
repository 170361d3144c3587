"""What programs do with the Docker SDK, one thing after the other. Prints what came of it, but for what differs
from one time to the next. Asks the engine that DOCKER_HOST names."""

import hashlib
import io
import os
import sys
import tarfile
import threading

import docker

IMAGE, MIB = sys.argv[1], int(sys.argv[2])
PATIENCE = 120  # seconds


def say(what, *values):
    print(f"{what}:", *values, flush=True)


def digest(file):
    found = hashlib.sha256()
    while block := file.read(1 << 20):
        found.update(block)
    return found.hexdigest()


def listen(events, seen):
    """Notes what happens to the two containers of this session, until both are gone."""
    for event in events:
        seen.append(event["Action"])
        if seen.count("destroy") == 2:
            return


client = docker.from_env(timeout=PATIENCE)
say("ping", client.ping())
say("platform", client.version()["Os"])

seen = []
events = client.events(decode=True, filters={"type": "container", "label": "session"})
listener = threading.Thread(target=listen, args=(events, seen), daemon=True)
listener.start()

box = client.containers.create(IMAGE, ["cat"], stdin_open=True, labels={"session": "1"}, name="session")
socket = box.attach_socket(params={"stdin": 1, "stdout": 1, "stream": 1})
box.start()
socket._sock.sendall(b"hello\n")
say("attached", docker.utils.socket.read_exactly(socket, 8 + 6)[8:])
say("exec", box.exec_run(["sh", "-c", "echo out; echo err >&2; exit 3"], demux=True))
say("stats", sorted(box.stats(stream=False))[:3])

big, archive = (f"{os.environ['TMPDIR']}/{name}" for name in ("big", "archive"))
with open(big, "wb") as file:
    for number in range(MIB):
        file.write(number.to_bytes(4, "big") * (1 << 18))
with tarfile.open(archive, "w") as tar:
    tar.add(big, "big")
with open(archive, "rb") as upload:
    say("upload", box.put_archive("/", upload))
chunks, stat = box.get_archive("/big", chunk_size=1 << 20)
with open(archive, "wb") as download:
    download.writelines(chunks)
with tarfile.open(archive) as tar, open(big, "rb") as file:
    say("the same back", digest(tar.extractfile("big")) == digest(file), stat["size"] >> 20)
os.remove(archive)
os.remove(big)

image = box.commit("session/committed")
say("committed", image.tags)
box.restart(timeout=0)
say("restarted", client.containers.get("session").status)
socket._sock.close()
box.kill()
say("waited", box.wait()["StatusCode"])
say("logs", box.logs())
box.remove()

recipe = io.BytesIO(f"FROM {IMAGE}\nRUN echo built > /built\nCMD cat /built\n".encode())
image, lines = client.images.build(fileobj=recipe, tag="session/built", rm=True)
say("build", [line["stream"] for line in lines if line.get("stream", "").startswith("Step")])
say("run", client.containers.run("session/built", remove=True, labels={"session": "2"}))
try:
    client.containers.run("session/none")
except docker.errors.APIError as error:
    say("refused", error.status_code)
for tag in ["session/built", "session/committed"]:
    client.images.remove(tag, force=True)
listener.join(PATIENCE)
assert seen.count("destroy") == 2, f"the events end early: {seen}"
# Sorted: the engine tells of a request and of the exit that it causes ("stop", "die") from two threads, in any order.
say("events", sorted(action for action in seen if not action.startswith("exec_")))
