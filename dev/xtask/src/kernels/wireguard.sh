#!/bin/sh
# `weft wg` with the kernel's own WireGuard as its peer, on a machine that is there for this only:
#
#   ours ═ cable ═ theirs
#
# Called as `hosts.sh` is, and answers alike.
set -u
: "${WEFT:?}" "${XTASK:?}"
cd "$(mktemp -d)"
umask 077

on() { ip netns exec "$@"; }
fail() {
	echo "FAIL $*: $(tail -n 3 said | tr '\n' ' ')"
	exit 1
}
must() { "$@" >said 2>&1 || fail "$*"; }
pings() { # from, address, how many: none may be lost
	must on "$1" ping -q -c "$3" -i 0.2 -W 5 "$2"
	grep -q " $3 received" said || fail "pings from $1 to $2"
}
transfer() { # from, to, address: megabytes, compared at both ends
	on "$2" "$XTASK" traffic receive "$3" >received 2>&1 &
	sleep 2
	must on "$1" "$XTASK" traffic send "$3" 5
	wait $! && cmp -s said received || fail "TCP from $1 to $2"
}
sees() { # who, endpoint
	must on "$1" wg show "$1" endpoints
	grep -qF "$2" said || fail "$1 does not follow to $2"
}
shaken() { on ours wg show ours latest-handshakes; }

echo "kernel $(uname -r) as a peer of weft wg"
mkdir -p /var/run
for end in ours theirs; do
	must ip netns add $end
	wg genkey | tee $end.key | wg pubkey >$end.public
done
wg genpsk >shared.key
must ip -n ours link add eth0 type veth peer name eth0 netns theirs
must on ours "$WEFT" wg ours
must ip -n theirs link add theirs type wireguard
set_up() { # end, its number, peer, its number
	must ip -n $1 address add 198.18.7.$2/24 dev eth0
	must ip -n $1 address add fd77::$2/64 dev eth0 nodad
	must on $1 wg set $1 private-key $1.key listen-port 100$2 peer "$(cat $3.public)" preshared-key shared.key \
		allowed-ips 10.9.0.$4,fd09::$4 endpoint 198.18.7.$4:100$4
	must ip -n $1 address add 10.9.0.$2/24 dev $1
	must ip -n $1 address add fd09::$2/64 dev $1 nodad
	for link in lo eth0 $1; do must ip -n $1 link set $link up; done
}
set_up ours 1 theirs 2
set_up theirs 2 ours 1

pings theirs 10.9.0.1 5
pings ours fd09::2 5
echo "ok the kernel begins; IPv4 and IPv6 pass, with a pre-shared key"

must on ours wg set ours listen-port 1003 peer "$(cat theirs.public)" endpoint '[fd77::2]:1002'
pings ours 10.9.0.2 5
sees theirs '[fd77::1]:1003'
must on theirs wg set theirs listen-port 1004 peer "$(cat ours.public)" endpoint 198.18.7.1:1003
pings theirs fd09::1 5
sees ours 198.18.7.2:1004
echo "ok each follows the other to another port and protocol"

first=$(shaken)
on ours ping -q -c 650 -i 0.2 -W 5 10.9.0.2 >pings 2>&1 &
pinger=$!
while [ "$(shaken)" = "$first" ]; do
	transfer ours theirs 10.9.0.2
	transfer theirs ours 10.9.0.1
done
wait $pinger
cp pings said
grep -q ' 650 received' said || fail "pings over a renewal"
echo "ok the session is renewed under TCP both ways; none of 650 pings is lost"

# Longer than a session lives. Who did not count that would send on it, and hear nothing for 15 s.
first=$(shaken)
echo +190 >/sys/class/rtc/rtc0/wakealarm && echo mem >/sys/power/state || fail "the machine does not sleep"
pings ours 10.9.0.2 5
[ "$(shaken)" != "$first" ] || fail "no new session after sleep"
echo "ok after 190 s asleep we begin a new session, and the first packet waits for it"
echo PASS
