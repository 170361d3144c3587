#!/bin/sh
# Weft and Weave Net in one network by the kernel alone: each mix of three peers,
#
#   a line       x ═ y ═ z       whose ends reach each other through the middle
#   a triangle   x ═ y ═ z ═ x
#
# with a container each. WEFT, XTASK and WEAVER are the programs. Prints a line for each thing that worked, and PASS or
# `FAIL <what>` last. Weave Net forwards by Open vSwitch, which the kernel has to have.
# `kernels.rs` puts the function `exec_weaver` in front.
#
# SEALED=yes gives all a passphrase: connections with Weave Net peers then go by IPsec, and no Weft may put VXLAN on a cable.
set -u
: "${WEFT:?}" "${XTASK:?}" "${WEAVER:?}"
HERE=$(mktemp -d)
TRIES=240
export WEAVE_PASSWORD="${SEALED:+a-long-passphrase-for-these-three-hosts}"
echo "kernel $(uname -r)"
for module in openvswitch vport-vxlan dummy; do modprobe $module 2>/dev/null; done

connections() { # host
	if [ -e "$HERE/$1/run/weft.sock" ]; then
		weft "$1" status connections
	else
		on "$1" wget -q -O- http://127.0.0.1:6782/status/connections
	fi
}

fail() {
	for host in x y z; do
		connections $host 2>&1
		tail -n 12 "$HERE/$host/log" "$HERE/$host/run/weft.log"
	done 2>/dev/null | sed 's/^/    /'
	echo "FAIL $mix: $*" | tr '\n' ' '
	echo
	exit 1
}

# At the far end of each cable of a Weft. A Weave Net peer now and then sends a heartbeat in clear as connections end and begin.
set_tripwire() { # host
	for far in $(on "$1" ls /sys/class/net | sed -n 's/^to-//p'); do
		cable=to-$1
		on "$far" nft "add table netdev tripwire { chain $cable {
			type filter hook ingress device $cable priority 0; ip frag-off & 0x1fff == 0 udp dport 6784 counter; }; }" || fail "a tripwire"
	done
}

has_counted() { # host, table or chain
	on "$1" nft list "$2" 2>/dev/null | grep -q 'packets [1-9]'
}

is_tripped() {
	for watcher in x y z; do has_counted $watcher "table netdev tripwire" && return; done
}

start() { # kind, host, number, peers
	kind=$1 host=$2 number=$3
	shift 3
	mkdir -p "$HERE/$host/run"
	name=00:00:00:00:00:0$number
	if [ "$kind" = weft ]; then
		set_tripwire "$host"
		[ -n "$WEAVE_PASSWORD" ] || set -- --no-encryption "$@"
		weft "$host" launch --nickname "$host" --name $name "$@" >"$HERE/said" 2>&1 || fail "launch: $(cat "$HERE/said")"
		weft "$host" attach "10.32.0.$number/24" --netns "in-$host" >"$HERE/said" 2>&1 || fail "attach: $(cat "$HERE/said")"
		return
	fi
	(exec_weaver "$@") >"$HERE/$host/log" 2>&1 &
	try "a bridge of the original" ip -n "$host" link show vethwe-bridge
	ip -n "$host" link add port mtu 1376 type veth peer name ethwe mtu 1376 netns "in-$host"
	ip -n "$host" link set port master weave up
	ip -n "in-$host" address add "10.32.0.$number/24" dev ethwe
	ip -n "in-$host" link set ethwe up
}

are_fast() { # host, how many connections
	connections "$1" >"$HERE/connections"
	[ "$(grep -c ' established .*fastdp ' "$HERE/connections")" = "$2" ]
}

fast() { # kind, kinds of its neighbours: to how many the fast datapath carries. Wefts seal by WireGuard.
	own=$1 count=0
	shift
	for other; do [ "${SEALED:-}$own$other" = yesweftweft ] || count=$((count + 1)); done
	echo $count
}

is_heard_once() { # from: the two others and itself answer a broadcast
	on "$1" ping -b -c 2 -i 2 10.32.0.255 >"$HERE/pings" 2>&1
	[ "$(awk '/icmp_seq=1 / { print $4 }' "$HERE/pings" | sort | tr -d '\n')" = 10.32.0.1:10.32.0.2:10.32.0.3: ]
}

answers() { # from, address, bytes
	on "$1" ping -q -c 1 -W 1 -M do -s "$3" "$2"
}

transfer() { # from, to, its address: megabytes, compared at both ends
	on "in-$2" "$XTASK" traffic receive "$3" >"$HERE/received" 2>&1 &
	receiver=$!
	try "a transfer" on "in-$1" "$XTASK" traffic send "$3" 3
	cp "$HERE/said" "$HERE/sent"
	wait $receiver || fail "the receiver: $(cat "$HERE/received")"
	cmp -s "$HERE/sent" "$HERE/received" || fail "$(cat "$HERE/sent") became $(cat "$HERE/received")"
}

daemon() { # of y
	for pid in $(ip netns pids y); do
		if cat "/proc/$pid/cmdline" 2>/dev/null | tr '\0' ' ' | grep -q 'weft daemon'; then echo "$pid"; fi
	done
}

has_objects() { # how many associations y has, and how many policies
	for what in state policy; do [ "$(ip -n y xfrm $what | grep -c '^src')" = "$1" ] || return; done
}

recovers() { # from what, with how many objects
	try "$1" are_fast y 2
	try "$1" answers in-x 10.32.0.3 1348
	try "$1" has_objects "$2"
	is_tripped && fail "$1: VXLAN in clear"
	echo "ok $1"
}

block_for_a_while() { # packets, at y, which is between two Weave Net peers: until sleeve has carried
	on y nft "add table ip blocked { chain in { type filter hook input priority 0; $1 drop; };
		chain out { type filter hook output priority 0; $1 drop; }; }"
	for host in y x z; do try "sleeve takes over" are_fast $host 0; done
	# A Weave Net peer goes on using the flows it has, whatever it says; it has none for a new machine.
	ip -n in-x link set ethwe address 02:00:00:00:00:99
	try "an answer by sleeve" answers in-x 10.32.0.3 56
	on y nft delete table ip blocked
}

try_blocked() {
	block_for_a_while "udp dport 6784"
	# By Weave Net's next heartbeat, of which there is one in ten seconds; a look takes one or two here.
	within 12000 "by the kernel after it was blocked" are_fast y 2
	for host in x z; do try "by the kernel after it was blocked" are_fast $host 1; done
	try "an answer after it was blocked" answers in-x 10.32.0.3 1348
	echo "ok sleeve carries while VXLAN is blocked; we were back after $took ms, the originals after $(($(millis) - since)) ms"
}

# Weave Net's test 111, and more: y is a Weft between two Weave Net peers, whose container talks all the time. So does a stranger
# with the address of x, in clear.
try_faults() {
	try "marked frames leave by IPsec" weft y verify-encryption
	[ "$(grep -c '^encrypted .* by fastdp; broadcast and unicast' "$HERE/said")" = 2 ] || fail "verify-encryption: $(cat "$HERE/said")"
	echo "ok verify-encryption sees IPsec"
	on in-y ping -q -b -i 0.1 10.32.0.255 >/dev/null 2>&1 &
	ip netns add stranger
	cable stranger y 198.18.4
	ip -n stranger -batch - <<-END || fail "a stranger"
		address add 198.18.1.1/32 dev to-y
		route add 198.18.1.2 via 198.18.4.2
		address add fd77::1/64 dev to-y nodad
		link add six up type vxlan id 2 remote fd77::2 dstport 6784
		link add tunnel type vxlan id 1 local 198.18.1.1 remote 198.18.1.2 dstport 6784
		address add 10.32.0.9/24 dev tunnel
	END
	ip -n y address add fd77::2/64 dev to-stranger nodad
	try "the guard keeps IPv6 out" has_counted y "chain inet weft_esp_guard input"
	ip -n stranger link delete six
	ip -n stranger link set tunnel up
	on stranger ping -q -b -i 0.5 10.32.0.255 >/dev/null 2>&1 &

	old=$(daemon)
	kill -STOP "$old"
	on y nft delete table inet weft_esp_guard
	try "a policy keeps the stranger out" on y grep 'XfrmInTmplMismatch.*[1-9]' /proc/net/xfrm_stat
	try "an answer without the guard" answers in-y 10.32.0.1 56
	kill -CONT "$old"
	try "the guard is back and keeps the stranger out" has_counted y "chain inet weft_esp_guard input"
	recovers "policies alone let nothing pass in clear" 4

	kill -STOP "$old"
	ip -n y xfrm policy flush
	try "the guard holds frames back" has_counted y "chain inet weft_esp_guard output"
	kill -CONT "$old"
	is_new() { [ "$(daemon)" != "$old" ]; }
	try "another daemon" is_new
	recovers "nor does the guard alone" 4

	foreign="src 192.0.2.1 dst 192.0.2.2"
	ip -n y xfrm state add $foreign proto esp spi 999 aead 'rfc4106(gcm(aes))' 0123456789abcdefghij 128
	ip -n y xfrm policy add $foreign dir out tmpl proto esp
	kill -9 "$(daemon)"
	recovers "what a killed daemon left of IPsec is removed" 5

	block_for_a_while "ip protocol esp"
	recovers "sleeve carries while ESP is blocked" 5

	kill -9 $(ip netns pids z)
	try "nothing is left of a peer that is gone" has_objects 3
	is_clean() { has_objects 1 && ! on y nft list tables | grep -q esp; }
	weft y stop
	is_clean || fail "after a stop: $(ip -n y xfrm policy)"
	weft y launch --name 00:00:00:00:00:02 --trusted-subnets 192.0.2.0/24,fd00::/8 198.18.1.1 >/dev/null
	try "a launch after a stop" are_fast y 1
	kill -9 $(ip netns pids y)
	sleep 2
	weft y reset --force
	is_clean || fail "after a crash and a reset: $(ip -n y xfrm policy)"
	kill -9 $(ip netns pids in-y) $(ip netns pids stranger)
	echo "ok stop and reset leave nothing of IPsec but what is foreign"
}

is_talking() { # whether the container of y gets segments
	segments() { on in-y awk '/^Tcp: [0-9]/ { print $11 }' /proc/net/snmp; }
	before=$(segments)
	sleep 0.2
	[ "$(segments)" -gt $((before + 2)) ]
}

# y is a Weft between two Weave Net peers, of which it was not told. A connection from x to its container goes on when its daemon is killed.
try_restart() {
	on in-y "$XTASK" traffic echo 10.32.0.2 >/dev/null 2>&1 &
	sleep 2
	on in-x "$XTASK" traffic pingpong 10.32.0.2 25 >"$HERE/talk" 2>&1 &
	talker=$!
	sleep 3
	kill -9 "$(daemon)"
	try "another daemon" on y wget -q -O- http://127.0.0.1:6782/status
	within 5000 "an answer after a restart" answers in-x 10.32.0.2 56
	passed=$took
	within 15000 "the open connection" is_talking
	wait $talker || fail "the open connection: $(cat "$HERE/talk")"
	try "by the kernel after a restart" are_fast y 2
	echo "ok a connection with an original outlives a killed daemon; frames passed $passed ms after the next one was ready, TCP $((passed + took)) ms"
}

run() { # shape, kinds of x, y and z
	mix="$*"
	shape=$1
	for host in x y z; do
		for space in $host in-$host; do
			ip netns add $space && ip -n $space link set lo up || fail "network namespaces"
		done
		on in-$host sh -c 'echo 0 >/proc/sys/net/ipv4/icmp_echo_ignore_broadcasts'
	done
	cable x y 198.18.1
	cable y z 198.18.2
	[ "$shape" = line ] || cable z x 198.18.3
	start "$3" y 2
	if [ "$shape" = triangle ]; then
		of_x=$(fast $2 $3 $4) of_z=$(fast $4 $3 $2)
		start "$2" x 1 198.18.1.2
		start "$4" z 3 198.18.2.1 198.18.3.2
	else
		of_x=$(fast $2 $3) of_z=$(fast $4 $3)
		start "$2" x 1 198.18.1.2
		start "$4" z 3 198.18.2.1
	fi
	try "by the kernel" are_fast y "$(fast $3 $2 $4)"
	try "by the kernel" are_fast x "$of_x"
	try "by the kernel" are_fast z "$of_z"
	for pair in "x 3" "z 1" "x 2" "y 3"; do
		set -- $pair
		try "an answer" answers "in-$1" "10.32.0.$2" 56
		try "an answer of full size" answers "in-$1" "10.32.0.$2" 1348
	done
	transfer x z 10.32.0.3
	transfer z y 10.32.0.2
	transfer y x 10.32.0.1
	try "a broadcast" is_heard_once in-x
	try "a broadcast" is_heard_once in-z
	[ "$mix" != "line original weft original" ] || try_restart
	if [ -z "${SEALED:-}" ]; then
		[ "$mix" != "line original weft original" ] || try_blocked
		is_tripped || fail "the tripwire sees nothing"
	else
		[ "$mix" != "line original weft original" ] || try_faults
		is_tripped && fail "VXLAN in clear"
	fi
	echo "ok $mix"
	for host in x y z; do
		kill -9 $(ip netns pids $host) 2>/dev/null
		ip netns delete $host
		ip netns delete in-$host
		rm -rf "${HERE:?}/$host"
	done
}

for kinds in "original weft original" "weft original weft" "weft weft original" "original original weft" "weft weft weft"; do
	run line $kinds
done
run triangle weft weft original
run triangle original weft original
run triangle weft weft weft
echo PASS
