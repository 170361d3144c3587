# Containers like those of `weave launch`: the router's, and two that never run and have its volumes. `contained.rs` sets the variables.
mkdir -p "$HERE/run"
docker create --name weavedb -v /weavedb "$IMAGE" sh >/dev/null
docker create --name weavevolumes -v /w -v /w-noop -v /w-nomcast "$IMAGE" sh >/dev/null
if [ -n "${ROUTER:-}" ]; then
	# It takes process 1 for the first of its host, and finds its tools among those of this machine.
	body='mount --bind /proc/$$ /proc/1 && exec /router/weaver "$@"'
	options="--cap-add NET_ADMIN --cap-add SYS_ADMIN --cap-add SYS_PTRACE --security-opt systempaths=unconfined"
	options="$options --security-opt apparmor=unconfined --pid host -v $ROUTER:/router/weaver:ro -v /run/docker/plugins:/run/docker/plugins"
	for part in /usr /lib /lib64 /etc/alternatives; do [ ! -e $part ] || options="$options -v $part:$part:ro"; done
	options="$options -v ${DOCKER_HOST#unix://}:/var/run/docker.sock"
else
	body='trap exit TERM; sleep 100000 & wait'
	options=
	WAIT=$HERE/wait
	printf '#!/bin/sh\nexec "$@"\n' >"$WAIT"
	chmod +x "$WAIT"
	docker cp "$DATABASE" weavedb:/weavedb/weavedata.db
	ip link add weave up address 00:00:00:00:00:01 mtu 1376 type bridge
	ip link add vethwe-bridge up master weave mtu 1376 type veth peer name vethwe-pcap
	ip address add "$EXPOSED" dev weave
	iptables -t nat -N WEAVE
	iptables -t nat -A POSTROUTING -j WEAVE
fi
for volume in w w-noop w-nomcast; do docker cp "$WAIT" weavevolumes:/$volume/w; done
printf '#!/bin/sh\n%s\n' "$body" >"$HERE/weaver"
chmod +x "$HERE/weaver"
docker run -d --name weave --net host --restart always --volumes-from weavedb --volumes-from weavevolumes $options \
	-v "$HERE/weaver:/entry/weaver:ro" -v "$HERE/run:/var/run/weave" -w /entry -e WEAVE_PASSWORD -e CHECKPOINT_DISABLE=1 \
	--entrypoint /entry/weaver "$IMAGE" --port 6783 --host-root=/host --no-fastdp --http-addr 127.0.0.1:6784 "$@" >/dev/null
