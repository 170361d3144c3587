# What the scripts share that lay cables between hosts; `kernels.rs` puts it in front of them. They say what `HERE`, `TRIES` and
# `fail` are.

on() { # host or container, command
	space=$1
	shift
	ip netns exec "$space" "$@"
}

weft() { # host, words
	host=$1
	shift
	on "$host" env WEFT_STATE_DIR="$HERE/$host/state" WEFT_RUN_DIR="$HERE/$host/run" DOCKER_HOST= "$WEFT" "$@"
}

try() { # what, command: until it succeeds
	what=$1
	shift
	left=$TRIES
	until "$@" >"$HERE/said" 2>&1; do
		left=$((left - 1))
		[ $left -gt 0 ] || fail "$what: $(tail -n 3 "$HERE/said")"
		sleep 0.5
	done
}

millis() { # since the machine started
	awk '{ printf "%.0f", $1 * 1000 }' /proc/uptime
}

within() { # milliseconds, what, command: until it succeeds; sets `took`
	limit=$1 since=$(millis)
	shift
	try "$@"
	took=$(($(millis) - since))
	[ $took -le "$limit" ] || fail "$1: after $took ms"
}

cable() { # host, host, network
	ip -n "$1" link add "to-$2" type veth peer name "to-$1" netns "$2"
	ip -n "$1" address add "$3.1/24" dev "to-$2"
	ip -n "$2" address add "$3.2/24" dev "to-$1"
	ip -n "$1" link set "to-$2" up
	ip -n "$2" link set "to-$1" up
}
