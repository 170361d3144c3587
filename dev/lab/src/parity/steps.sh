# The commands of a case's steps. The variables RUNTIME, DRIVER, IMAGE and MAIL precede this text.

docker() { command timeout 120 "$RUNTIME" "$@"; }

# The bridge's host has no Weft.
weft() { [ "$DRIVER" = bridge ] || command weft "$@"; }

# The one word that users change.
network() {
	case $RUNTIME,$DRIVER in
	docker,weft) docker network create -d weft --ipam-driver weft "$@" ;;
	*) docker network create -d "$DRIVER" "$@" ;;
	esac
}

# Weft's networks have IPv6 if Weft has a prefix, and refuse the flag.
network_with_ipv6() { if [ "$DRIVER" = bridge ]; then network --ipv6 "$@"; else network "$@"; fi; }

run() { # NAME [FLAG...]
	name=$1
	shift
	docker run -d --name "$name" -v "$MAIL:/mail" "$@" "$IMAGE" "$name"
}

# A service of the file is `{ <<: *agent, command: [NAME] }`.
compose() { # FILE SERVICE...
	mkdir -p "$HOME/app"
	cd "$HOME/app"
	printf 'x-agent: &agent { image: "%s", volumes: ["%s:/mail"] }\n%s' "$IMAGE" "$MAIL" "$1" >compose.yaml
	shift
	weft compose "$@"
	timeout 120 docker-compose --progress quiet up -d
}

clean_up() {
	containers=$(docker ps -aq)
	[ -z "$containers" ] || docker rm -f $containers
	if [ -e "$HOME/app/compose.override.yaml" ]; then (cd "$HOME/app" && weft compose --undo); fi
	rm -rf "$HOME/app"
	networks=$(docker network ls --format '{{.Name}}' | grep -vxE 'bridge|host|none|podman|weave|docker_gwbridge' || :)
	[ -z "$networks" ] || docker network rm $networks
	if grep -qs ^ipv6-prefix /etc/weft/weft.toml; then
		weft config unset ipv6-prefix
		# It would keep IPv6.
		docker network rm -f docker_gwbridge
	fi
}
