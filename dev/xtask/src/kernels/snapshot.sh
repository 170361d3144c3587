#!/bin/sh
# A machine is restored from a snapshot of its memory, and is told nothing: its clocks go on from where they were. It has two
# hosts, each in a network of its own with one host outside of it, so that nobody else can help:
#
#   inside            outside
#   dials ─┐        ┌─ dialled
#          r ── wire
#   waits ─┘        └─ dialler
#
# The script runs on both sides. Outside it is called as `hosts.sh` is, with the command of the emulator, and answers alike.
set -u
: "${WEFT:?}"
HERE=$(mktemp -d)
TRIES=240
export WEAVE_PASSWORD=a-long-passphrase-for-these-four-hosts

fail() {
	for host in $hosts; do tail -n 12 "$HERE/$host/run/weft.log"; done 2>/dev/null | sed 's/^/    /'
	echo "FAIL $*" | tr '\n' ' '
	echo
	exit 1
}
must() { "$@" >"$HERE/said" 2>&1 || fail "$*: $(tail -n 3 "$HERE/said")"; }
start() { # host, its router, number, whom it dials
	for space in "$1" "in-$1"; do ip netns add "$space" && ip -n "$space" link set lo up; done
	cable "$2" "$1" "192.168.$3"
	must ip -n "$1" route add default via "192.168.$3.1"
	mkdir -p "$HERE/$1/run"
	must weft "$1" launch --name "00:00:00:00:00:0$3" --encrypted-path wireguard ${4:-}
	must weft "$1" attach "10.32.0.$3/24" --netns "in-$1"
}
route() { # router, its interface, its number, that of the other
	must ip -n "$1" address add "192.168.0.$3/24" dev "$2"
	must ip -n "$1" link set "$2" up
	must ip -n "$1" route add default via "192.168.0.$4"
	must on "$1" sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
}

if [ "$ALONE" = yes ]; then
	hosts="dials waits"
	must modprobe e1000
	ip netns add r && must ip link set eth0 netns r
	route r eth0 1 2
	start dials r 1 192.168.3.2
	start waits r 2
	echo "kernel $(uname -r), restored from a snapshot"
	exec sleep 3600
fi

# Interfaces are named after them, so they are short.
wire=weftw$$ dialled=wefta$$ dialler=weftb$$
hosts="$dialled $dialler"
must ip netns add $wire
halt() { while [ -n "$(ip netns pids $wire)" ]; do kill -9 $(ip netns pids $wire) && sleep 0.2; done; } 2>/dev/null
pause() { for _ in $(seq "$1"); do sleep 1; done; } # seconds; an interrupt does not wait for all of them
clean_up() {
	halt
	for host in $hosts; do weft "$host" reset --force; done
	for space in $wire $hosts in-$dialled in-$dialler; do ip netns delete "$space"; done
	rm -rf "$HERE"
}
trap 'clean_up >/dev/null 2>&1' EXIT
trap 'exit 1' INT TERM

boot() { # the emulator's command
	on $wire "$@" -monitor "pipe:$HERE/monitor" -netdev tap,id=n,ifname=machine,script=no -device e1000,netdev=n,romfile= \
		>"$HERE/console" 2>&1 &
}
monitor() { echo "$1" >&3; }
has_migrated() { : >"$HERE/monitor.out" && monitor "info migrate" && sleep 0.5 && grep -qa 'status: completed' "$HERE/monitor.out"; }
by_wireguard() { weft "$1" status connections | grep -q ' established .* wireguard ('; }
answers() { on "in-$1" ping -c 1 -W 0.2 "10.32.0.$2"; }
all_is_well() {
	for host in $hosts; do try "WireGuard carries" by_wireguard "$host"; done
	try "a ping" answers $dialled 1
	try "a ping" answers $dialler 2
}
reach() { # host, whom: writes how long it took
	until answers "$1" "$2" >/dev/null || [ $(($(millis) - since)) -gt 70000 ] || [ ! -d "$HERE" ]; do :; done
	echo $(($(millis) - since)) >"$HERE/$1/took"
}
restore() { # when, the emulator's command
	when=$1
	shift
	boot "$@" -S -incoming "exec:cat $HERE/snapshot"
	try "the snapshot is read" has_migrated
	since=$(millis)
	monitor cont
	reach $dialled 1 &
	reach $dialler 2
	wait $!
	dials=$(cat "$HERE/$dialled/took") waits=$(cat "$HERE/$dialler/took")
	took="who dials is reached after $dials ms, who is dialled after $waits ms"
	[ "$dials" -le 5000 ] && [ "$waits" -le 5000 ] || fail "restored $when: $took"
	all_is_well
	echo "ok restored $when, $took"
}

must ip -n $wire tuntap add machine mode tap
route $wire machine 2 1
start $dialled $wire 3
mkfifo "$HERE/monitor.in" && : >"$HERE/monitor.out"
exec 3<>"$HERE/monitor.in"
boot "$@"
try "the machine starts" grep -a '^kernel\|^FAIL' "$HERE/console"
cat "$HERE/said"
grep -q '^kernel' "$HERE/said" || exit 1
start $dialler $wire 4 192.168.2.2
all_is_well

# An idle daemon has the least cause to notice.
pause 15
monitor "migrate_set_parameter max-bandwidth 10G"
monitor "migrate \"exec:cat >$HERE/snapshot\""
try "the snapshot is written" has_migrated
monitor cont
all_is_well
for host in $hosts; do must weft "$host" rotate-keys; done
pause 20
halt
restore "while its peers still have the links, which have gone on" "$@"
! grep -q 'i/o timeout' "$HERE"/*/run/weft.log || fail "the peers had given the links up"

halt
# They give up after a minute, and after half a minute more dial ever more rarely.
pause 120
restore "after its peers have given it up" "$@"
echo PASS
