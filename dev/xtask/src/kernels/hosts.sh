#!/bin/sh
# What needs a whole machine or depends on the kernel's version, tried on two hosts with a container each:
#
#   one ─ a ═ cable ═ b ─ two
#
# WEFT and XTASK are the programs of these names. The machine must be there for this alone: its
# clock is set, and it is put to sleep for ASLEEP seconds. Prints a line for each thing that worked, and PASS or `FAIL <what>` last.
# Limits are counts of tries, not times: the clock jumps, and an emulated machine is slow.
set -u
: "${WEFT:?}" "${XTASK:?}" "${ASLEEP:?}"
NAME=weftvm$$
HERE=$(mktemp -d)
TRIES=240
CABLE=198.18.7
echo a-long-passphrase-for-these-two-hosts >"$HERE/passphrase"

on() { # host or container, command
	space=$1
	shift
	ip netns exec "$NAME-$space" "$@"
}

weft() { # host, words
	host=$1
	shift
	on "$host" env WEFT_STATE_DIR="$HERE/$host/state" WEFT_RUN_DIR="$HERE/$host/run" DOCKER_HOST= "$WEFT" "$@"
}

clean_up() {
	for space in a b one two; do
		for pid in $(ip netns pids "$NAME-$space" 2>/dev/null); do
			kill -9 "$pid" 2>/dev/null
		done
		ip netns delete "$NAME-$space" 2>/dev/null
	done
	rm -rf "$HERE"
}
trap clean_up EXIT
trap 'exit 1' INT TERM

fail() {
	for host in a b; do
		weft $host status connections 2>&1
		tail -n 15 "$HERE/$host/run/"*.log
	done 2>/dev/null | sed 's/^/    /'
	echo "FAIL $*" | tr '\n' ' '
	echo
	exit 1
}

works() {
	echo "ok $*"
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

answers() { # from, address
	on "$1" ping -q -c 1 -W 1 "$2"
}

is_established() { # host
	weft "$1" status connections | grep -q ' established '
}

daemon() { # host: process id
	for pid in $(ip netns pids "$NAME-$1"); do
		if cat "/proc/$pid/cmdline" 2>/dev/null | tr '\0' ' ' | grep -q 'weft daemon'; then echo "$pid"; fi
	done
}

transfer() { # what: megabytes from one to two, compared at both ends
	on two "$XTASK" traffic receive 10.32.0.2 >"$HERE/received" 2>&1 &
	receiver=$!
	try "$1: a transfer" on one "$XTASK" traffic send 10.32.0.2 5
	cp "$HERE/said" "$HERE/sent"
	wait $receiver || fail "$1: the receiver: $(cat "$HERE/received")"
	cmp -s "$HERE/sent" "$HERE/received" || fail "$1: $(cat "$HERE/sent") became $(cat "$HERE/received")"
}

talk() { # seconds: a connection from one to two on which bytes go back and forth all the time
	on two "$XTASK" traffic echo 10.32.0.2 >/dev/null 2>&1 &
	echo_end=$!
	sleep 2
	on one "$XTASK" traffic pingpong 10.32.0.2 "$1" >"$HERE/talk" 2>&1 &
	talker=$!
	sleep 3
}

talked() { # what
	wait $talker || fail "$1: the open connection: $(cat "$HERE/talk")"
	kill $echo_end 2>/dev/null
	wait $echo_end 2>/dev/null
}

echo "kernel $(uname -r)"
for space in a b one two; do
	ip netns add "$NAME-$space" && ip -n "$NAME-$space" link set lo up || fail "network namespaces"
done
ip -n "$NAME-a" link add eth0 type veth peer name eth0 netns "$NAME-b" || fail "a veth pair"
for end in a/1 b/2; do
	ip -n "$NAME-${end%/*}" address add $CABLE.${end#*/}/24 dev eth0
	ip -n "$NAME-${end%/*}" link set eth0 up
	mkdir -p "$HERE/${end%/*}/run"
done

weft a launch --nickname a --name 00:00:00:00:00:0a --password-file "$HERE/passphrase" >"$HERE/said" 2>&1 ||
	fail "launch: $(cat "$HERE/said")"
weft b launch --nickname b --name 00:00:00:00:00:0b --password-file "$HERE/passphrase" $CABLE.1 >"$HERE/said" 2>&1 ||
	fail "launch: $(cat "$HERE/said")"
try "two hosts join" is_established a
try "two hosts join" is_established b
works "two hosts join: $(weft a status connections | sed 's/.* established *//')"

weft a attach 10.32.0.1/24 --netns "$NAME-one" >"$HERE/said" 2>&1 || fail "attach: $(cat "$HERE/said")"
weft b attach 10.32.0.2/24 --netns "$NAME-two" >"$HERE/said" 2>&1 || fail "attach: $(cat "$HERE/said")"
try "containers reach each other" answers one 10.32.0.2
works "containers reach each other"
transfer "TCP"
works "TCP between them, with equal checksums"

before="$(daemon a) $(daemon b)"
day=86400
talk 40
for jump in $day $((-2 * day)) $day; do
	date -s "@$(($(date +%s) + jump))" >/dev/null || fail "the clock cannot be set"
	for _ in 1 2 3; do
		is_established a && is_established b || fail "the clock jumped by $jump s: no connection"
		answers one 10.32.0.2 >/dev/null || fail "the clock jumped by $jump s: no answer"
		sleep 1
	done
done
talked "the clock jumped"
transfer "after the clock jumped"
[ "$(daemon a) $(daemon b)" = "$before" ] || fail "the clock jumped: a daemon died"
works "the clock jumps a day ahead and two back under traffic: nothing is lost"

talk 30
asleep=$(date +%s)
echo "+${ASLEEP:?}" >/sys/class/rtc/rtc0/wakealarm && echo mem >/sys/power/state || fail "the machine does not sleep"
asleep=$(($(date +%s) - asleep))
[ $asleep -ge $((ASLEEP - 5)) ] || fail "the machine slept for $asleep s only"
talked "the machine slept"
try "traffic after sleep" answers one 10.32.0.2
transfer "after sleep"
[ "$(daemon a) $(daemon b)" = "$before" ] || fail "the machine slept: a daemon died"
works "the machine sleeps for $asleep s under traffic: nothing is lost"

# Without a passphrase the kernel can forward by itself.
for host in a b; do
	weft $host stop >"$HERE/said" 2>&1 || fail "stop: $(cat "$HERE/said")"
done
weft a launch --no-encryption --nickname a --name 00:00:00:00:00:0a >"$HERE/said" 2>&1 || fail "launch: $(cat "$HERE/said")"
weft b launch --no-encryption --nickname b --name 00:00:00:00:00:0b $CABLE.1 >"$HERE/said" 2>&1 || fail "launch: $(cat "$HERE/said")"
is_fast() { weft "$1" status connections | grep -q ' established fastdp '; }
try "the kernel takes the programs of the fast datapath" is_fast a
try "the kernel takes the programs of the fast datapath" is_fast b
try "traffic by the kernel alone" answers one 10.32.0.2
transfer "by the kernel alone"
works "the kernel forwards by itself between hosts that do not encrypt"

on one ping -q -c 40 -i 0.2 -W 2 10.32.0.2 >"$HERE/pings" 2>&1 &
pinger=$!
sleep 2
kill -9 $(daemon b)
wait $pinger
grep -q '^40 packets transmitted, 40 ' "$HERE/pings" || fail "without a daemon: $(tail -n 3 "$HERE/pings")"
try "another daemon takes over what the kernel has" is_fast b
works "the kernel goes on while a daemon is killed and started again"

# Before Linux 6.6 the programs go with the discipline.
on a tc qdisc replace dev vethwe-bridge clsact && on a tc qdisc del dev vethwe-bridge clsact || fail "tc"
try "traffic after programs were detached" answers one 10.32.0.2
[ "$(cat "$HERE/"?/run/*.log | grep -c -e 'reattached an eBPF program' -e 'cannot check the')" -le 2 ] || fail "programs do not stay"
weft a status | grep -q qdisc && fail "a trouble that is none: $(weft a status)"
works "programs outlive a foreign tc qdisc del, or are attached again"

# The first question of a machine always travels.
on one ip neighbour flush all
try "traffic after a question" answers one 10.32.0.2
weft b attach 10.32.0.3/24 --netns "$NAME-two" >"$HERE/said" 2>&1 || fail "attach: $(cat "$HERE/said")"
try "an address that was announced" answers one 10.32.0.3
weft a report | grep -q '"kernel_arp_answers": *[1-9]' || fail "no ARP request was answered"
works "the kernel answers an ARP request for an address of another host"

# One instruction each: the first hands frames on, at our own priority; the second drops them.
foreign="dev vethwe-bridge ingress"
on a tc qdisc replace dev vethwe-bridge clsact &&
	on a tc filter add $foreign pref 1 handle 9 bpf da bytecode '1,6 0 0 4294967295' &&
	on a tc filter add $foreign pref 7 bpf da bytecode '1,6 0 0 2' || fail "filters of others"
is_dropped() { ! answers one 10.32.0.2 >/dev/null; }
try "a foreign filter has its say" is_dropped
old=$(daemon a)
kill -9 "$old"
is_new() { new=$(daemon a) && [ -n "$new" ] && [ "$new" != "$old" ] && is_fast a; }
try "another daemon beside foreign filters" is_new
is_dropped && [ "$(on a tc filter show $foreign | grep -c bytecode)" = 2 ] || fail "foreign filters: $(on a tc filter show $foreign)"
on a tc filter del $foreign pref 7
try "traffic past a foreign filter" answers one 10.32.0.2
works "filters of others have their say behind our programs, and outlive a daemon"

for host in a b; do weft $host stop >/dev/null; done
rmmod vxlan && echo /bin/false >/proc/sys/kernel/modprobe || fail "VXLAN cannot be taken out of the kernel"
for host in a b; do weft $host launch --resume >"$HERE/said" 2>&1 || fail "launch: $(cat "$HERE/said")"; done
try "traffic without VXLAN" answers one 10.32.0.2
works "a kernel without VXLAN is named, and sleeve carries: $(weft a status | grep -o 'the fast datapath is not available.*')"
weft a status | grep -q 'fast datapath is not available' || fail "status does not say that VXLAN is missing"
echo /sbin/modprobe >/proc/sys/kernel/modprobe

for host in a b; do
	weft $host reset >"$HERE/said" 2>&1 || fail "reset: $(cat "$HERE/said")"
	is_empty() {
		links=$(ip -n "$NAME-$host" -o link | grep -vc -e ' lo: ' -e ' eth0@')
		rules=$(on $host nft list ruleset | wc -l)
		echo "$links interfaces, $rules lines of rules, processes $(ip netns pids "$NAME-$host")"
		[ "$links" = 0 ] && [ "$rules" = 0 ] && [ -z "$(ip netns pids "$NAME-$host")" ]
	}
	try "reset leaves nothing" is_empty
done
works "reset leaves nothing"
echo PASS
