/* The switch of the overlay in the kernel: what leaves the bridge goes to the peers it is for, and what arrives from
 * peers goes on to others or into the bridge. The daemon tells it by maps who there is and how each is reached; it
 * learns by itself behind whom Ethernet addresses are. Without the daemon all of this goes on as it is.
 * docs/internals/datapath.md draws a frame's way.
 *
 *   bridge ── port ──► outward ──► VXLAN to a peer, or TAP ──► to_daemon ──► the daemon (sleeve)
 *          ◄─ port ◄── inward ◄─── VXLAN from a peer
 *                  ◄── from_daemon ◄── TAP ◄── the daemon
 *
 * Frames of busy containers go past the bridge where nobody would notice: out by `shortcut`, in by `deliver`.
 */

#include "discovery.h"
#include "flows.h"
#include "kernel.h"
#include "reverse_path.h"
#include "values.h"

/* Short ids have 12 bits. */
#define SHORT_IDS 4096
/* Copies of all floods together. */
#define COPIES 8192
/* Copies of a flood that one run of `spread` makes, and how often it runs: beyond 1,024 copies the daemon makes all. */
#define COPIES_PER_RUN 32
#define RUNS 32
/* In the place of a tunnel id, which has 24 bits: `spread` is to run on this frame. */
#define TO_SPREAD (1 << 24)
/* Flooded frames that are known again. */
#define PASSAGES 4096
#define COUNTERS 32
/* Ports of the bridge that have shortcuts, and of how many frames one tells the daemon that its port is busy; those that
 * the flow cache serves tell nothing. */
#define SHORTCUTS 32
#define SAMPLE 256

/* Milliseconds, as the daemon's own table has them (overlay::mac). */
#define EXPIRY 600000
#define CLAIM 2000
#define ANNOUNCEMENT 500
/* Times that each frame would note are that far apart, so that processors do not fight over them. */
#define PAUSE 1000
/* Between two heartbeats from unknown addresses that a processor hands to the daemon. */
#define STRAY_PAUSE 10
/* Between two words to the daemon that frames go to a neighbour, floods aside; its heartbeats are then as frequent. */
#define BUSY_PAUSE 500
/* For how long a machine that only listens is taken to be at its port. It is asked by ARP or ND more often. */
#define PORT_LIFE 60000
/* Between two frames from a machine elsewhere that take the bridge, which else forgets it and floods what is for it. */
#define REMINDER 10000

/* Who and where we are. */
struct settings {
	u64 us;
	u32 port; /* the VXLAN device, which is a port of the bridge */
	u32 tap;
	u16 short_id;
	u16 answers; /* whether questions for addresses are answered here */
	/* For the next daemon: to know that all this is its own. */
	u32 udp_port;
	u64 namespace;
};

enum { BY_DAEMON = 1, BY_VXLAN = 2 };
enum { NO_SHORT_ID = 0xffff };

/* How frames for a peer leave. */
struct way {
	u16 by; /* VXLAN only if the peer has a short id */
	u16 short_id;
	u32 how; /* KEY_... */
	u32 address[4]; /* of the next hop, as in tunnel_key */
	u32 local[4]; /* where it expects us */
};

/* What is counted: the order is that of linux::fastdp. */
enum counter {
	FRAMES_OUT,
	FRAMES_IN,
	FLOODS,
	TO_DAEMON,
	MALFORMED_FRAME,
	SPANNING_TREE,
	LOCAL_DESTINATION,
	INJECTED,
	UNKNOWN_PEER, /* from here to NO_ROUTE: also by neighbour */
	OWN_ORIGIN,
	RELAY_LOOP,
	NO_ROUTE,
	UNKNOWN_SENDER,
	ANSWERS,
	SHORTCUTS_OUT,
	SHORTCUTS_IN,
	REVERSE_PATH,
};

/* What went one way. A buffer with many segments is as many packets. */
struct volume {
	u64 buffers;
	u64 packets;
	u64 bytes;
};

/* From where packets are taken, what went there, and what came. */
struct neighbour {
	u64 peer;
	struct volume out;
	struct volume in;
	u64 dropped[NO_ROUTE - UNKNOWN_PEER + 1];
	u64 heard; /* when a frame came last */
	u64 told; /* when the daemon was last, that frames go there */
};

/* Who gets a copy of what a peer floods. */
struct flood {
	u32 first; /* place among the copies, which are ways by VXLAN */
	u32 count;
	u32 skipped; /* place of one that gets none, so that origins can share a list */
	u32 rest; /* what the daemon is given: 0, FLOOD or FLOOD_ALL */
};

/* Where a machine is. Times are 0 for what never happened. */
struct place {
	u64 peer;
	u64 seen;
	u64 claimed; /* since when somebody else says it is with him */
	u64 announced;
	u64 moved; /* from another peer */
	u64 bridged; /* when the bridge last gave us a frame from it, if it is here; else one for it */
	u64 port; /* of the bridge, by which that came, if it is here */
	u64 reminded; /* when a frame from it was last kept from a shortcut, if it is elsewhere */
};

/* That the frames of a port may go past the bridge. */
struct lease {
	u64 until;
	u64 bridge; /* its own address, which is at no port, whoever claims it */
};

/* That a machine is at another peer, and perhaps was elsewhere; else that is 0. */
struct arrival {
	u64 mac;
	u64 peer;
	u64 was_at;
};

/* By what a frame is known again. */
struct gist {
	struct ethernet ethernet;
	u8 start[28]; /* all of ARP; zeros if it is shorter */
	u16 bytes;
};

/* When it last went to all, and by which port of the bridge it had come. */
struct passage {
	u64 time;
	u64 port;
};

/* A flood under way. */
struct errand {
	u32 next; /* place of the next copy */
	u32 end;
	u32 skipped;
	u32 from; /* short id of the origin */
	u32 via[4];
};

enum { AT_OUTWARD, AT_INWARD, AT_FROM_DAEMON, AT_SHORTCUT };

/* What the daemon and we say of a frame to each other. Behind the Ethernet header on the way here, in front of it on
 * the way there. */
struct label {
	u16 type; /* to us: the frame's own, where another stands in its place; from us: that of its VLAN tag, or 0 */
	u16 what;
	u8 origin[6];
	u8 destination[6];
	u32 how; /* KEY_...; this and the next: of probes only */
	u32 address[4]; /* the other end's, as in tunnel_key */
	u32 local[4]; /* where it expects us */
};

enum { FRAME = 1, FLOOD = 2, FLOOD_ALL = 3, PROBE = 4, AS_FROM_BRIDGE = 5, FOR_BRIDGE = 6, NOT_TO_FLOOD = 7 };

MAP(settings, ARRAY, sizeof(u32), sizeof(struct settings), 1);
MAP(ways, HASH, sizeof(u64), sizeof(struct way), PEERS, GROWS);
MAP(short_ids, ARRAY, sizeof(u32), sizeof(u64), SHORT_IDS);
MAP(floods, HASH, sizeof(u64), sizeof(struct flood), PEERS, GROWS);
MAP(copies, ARRAY, sizeof(u32), sizeof(struct way), COPIES);
MAP(neighbours, PER_CPU_HASH, 4 * sizeof(u32), sizeof(struct neighbour), PEERS, GROWS);
MAP(places, LRU_HASH, sizeof(u64), sizeof(struct place), SET_BY_LOADER);
MAP(passages, LRU_HASH, sizeof(struct gist), sizeof(struct passage), PASSAGES);
MAP(errands, PER_CPU_ARRAY, sizeof(u32), sizeof(struct errand), 1);
MAP(last_stray, PER_CPU_ARRAY, sizeof(u32), sizeof(u64), 1);
MAP(leases, HASH, sizeof(u32), sizeof(struct lease), SHORTCUTS);
MAP(busy_ports, RING, 0, 0, 4096);
MAP(busy_neighbours, RING, 0, 0, 16384);
MAP(destinations, RING, 0, 0, 16384);
/* When each peer was last put there, by short id. */
MAP(reported, ARRAY, sizeof(u32), sizeof(u64), SHORT_IDS);
MAP(arrivals, RING, 0, 0, 16384);
MAP(counters, PER_CPU_ARRAY, sizeof(u32), sizeof(u64), COUNTERS);

INLINE void count(u32 what)
{
	u64 *counter = lookup(&counters, &what);
	if (counter)
		*counter += 1;
}

INLINE int drop(u32 why)
{
	count(why);
	return DROP;
}

/* The same for a frame that may have come from a neighbour. */
INLINE int drop_from(const u32 *via, u32 why)
{
	struct neighbour *neighbour = lookup(&neighbours, via);
	if (neighbour)
		neighbour->dropped[why - UNKNOWN_PEER] += 1;
	return drop(why);
}

/* Where a machine is, unless it was not heard of for long. */
INLINE struct place *find(u64 mac, u64 time)
{
	struct place *place = lookup(&places, &mac);
	return place && !is_past(place->seen, time, EXPIRY) ? place : 0;
}

/* Notes behind whom a machine is. Its place, if that is no news. */
INLINE struct place *learn(const struct settings *our, u64 mac, u64 peer, int is_announced, u64 time)
{
	struct place *place = lookup(&places, &mac);
	if (place && place->peer == peer) {
		if (is_past(place->seen, time, PAUSE))
			place->seen = time;
		if (place->claimed)
			place->claimed = 0;
		if (is_announced)
			place->announced = time;
		return place;
	}
	if (is_group(mac))
		return 0;
	struct place new = { .peer = peer, .seen = time };
	if (is_announced)
		new.announced = time;
	struct arrival arrival = { mac, peer, place ? place->peer : 0 };
	if (place)
		new.moved = time;
	update(&places, &mac, &new, 0);
	if (peer != our->us)
		ring_output(&arrivals, &arrival, sizeof(arrival), 0);
	return 0;
}

/* Whether a machine says by this frame where it is, and perhaps no more: ARP or, to everybody, ICMPv6 about its own
 * address, or RARP. */
INLINE int is_announcement(struct __sk_buff *skb, const struct ethernet *ethernet)
{
	if (ethernet->type[0] == 0x80 && ethernet->type[1] == 0x35)
		return 1;
	if (ethernet->type[0] == 0x86 && ethernet->type[1] == 0xdd && ethernet->destination[0] == 0x33) {
		u8 next, type, flags;
		return !load_bytes(skb, 20, &next, 1) && next == 58 && !load_bytes(skb, 54, &type, 1) && type == 136 &&
		       !load_bytes(skb, 58, &flags, 1) && !(flags & 0x40);
	}
	if (ethernet->type[0] != 8 || ethernet->type[1] != 6)
		return 0;
	u32 sender, target;
	return !load_bytes(skb, 28, &sender, 4) && !load_bytes(skb, 38, &target, 4) && sender == target;
}

/* Whether an announcement elsewhere tells that a machine has moved, and is no echo by a loop. Who pretends to be it cannot
 * have it move to and fro with each frame. */
INLINE int heeds_announcement(const struct place *place, u64 time)
{
	return (!place->announced || is_past(place->announced, time, ANNOUNCEMENT)) &&
	       (!place->moved || is_past(place->moved, time, CLAIM));
}

/* Whether a frame out of the bridge is from a machine that is there. What comes back by a loop is not: its machine is at
 * a peer that spoke for it just before. One that moved here is believed once that peer is silent about it. */
INLINE int is_here(struct __sk_buff *skb, const struct settings *our, const struct ethernet *ethernet, u64 time)
{
	u64 mac = number(ethernet->source);
	u32 port = skb->ingress_ifindex;
	struct place *place = lookup(&places, &mac);
	if (place && place->peer == our->us) {
		/* The daemon asks in a machine's name. */
		if (port != our->tap && (is_past(place->bridged, time, PAUSE) || place->port != port)) {
			place->seen = place->bridged = time;
			place->port = port;
		}
		return 1;
	}
	place = place && !is_past(place->seen, time, EXPIRY) ? place : 0;
	if (place && !(is_announcement(skb, ethernet) && heeds_announcement(place, time))) {
		if (!place->claimed) {
			if (is_past(place->seen, time, PAUSE))
				place->claimed = time;
			return 0;
		}
		if (!is_past(place->claimed, time, CLAIM))
			return 0;
	}
	learn(our, mac, our->us, 0, time);
	return 1;
}

/* Whether a frame that is about to go to all has just done so, and is back by another port of the bridge: by a loop, in which
 * it would go round for ever. */
INLINE int is_echo(struct __sk_buff *skb, const struct ethernet *ethernet, u64 time)
{
	struct gist gist = { .bytes = skb->len };
	struct passage now = { time, skb->ingress_ifindex };
	gist.ethernet = *ethernet;
	load_bytes(skb, sizeof(*ethernet), gist.start, sizeof(gist.start));
	struct passage *last = lookup(&passages, &gist);
	if (!last) {
		update(&passages, &gist, &now, 0);
		return 0;
	}
	if (last->port != now.port && !is_past(last->time, time, ANNOUNCEMENT))
		return 1;
	*last = now;
	return 0;
}

/* Has the frame leave the VXLAN device in a packet to this address. */
INLINE int address(struct __sk_buff *skb, u32 id, u32 how, const u32 *to, const u32 *from)
{
	struct tunnel_key key = {
		.id = id,
		.address = { to[0], to[1], to[2], to[3] },
		.ttl = 64,
		.local = { from[0], from[1], from[2], from[3] },
	};
	int failed = set_tunnel_key(skb, &key, sizeof(key), how);
	return failed ? set_tunnel_key(skb, &key, OLD_KEY_BYTES, how) : 0;
}

INLINE void add(struct volume *volume, const struct __sk_buff *skb)
{
	u32 segments = skb->gso_segs;
	volume->buffers += 1;
	volume->packets += segments ? segments : 1;
	volume->bytes += skb->len;
}

/* Notes that a frame goes there. */
INLINE struct neighbour *note_traffic(const struct __sk_buff *skb, const struct way *way)
{
	struct neighbour *neighbour = lookup(&neighbours, way->address);
	if (neighbour)
		add(&neighbour->out, skb);
	return neighbour;
}

INLINE u32 tunnel_id(u16 destination, u16 origin)
{
	return (u32)destination << 12 | origin;
}

/* What to_daemon writes down: the packet's own memory keeps it that long. */
INLINE void note(struct __sk_buff *skb, u32 what, u64 origin, u64 destination)
{
	skb->cb[0] = what;
	skb->cb[1] = origin;
	skb->cb[2] = (origin >> 32 & 0xffff) | (destination & 0xffff) << 16;
	skb->cb[3] = destination >> 16;
	if (what != PROBE)
		count(TO_DAEMON);
}

INLINE int to_tap(struct __sk_buff *skb, const struct settings *our, u32 what, u64 origin, u64 destination)
{
	note(skb, what, origin, destination);
	return redirect(our->tap, 0);
}

/* Tells the daemon, once a second, that this host sends IP packets to a peer. In a sparse mesh it then links to that peer. */
INLINE void report_destination(const struct __sk_buff *skb, u64 peer, u32 short_id, u64 time)
{
	u64 *last = lookup(&reported, &short_id);
	if (!last || !is_past(*last, time, PAUSE))
		return;
	if (skb->protocol != __builtin_bswap16(0x0800) && skb->protocol != __builtin_bswap16(0x86dd))
		return;
	if (!ring_output(&destinations, &peer, sizeof(peer), 0))
		*last = time;
}

/* Hands a frame on to a peer this way. `from` is the short id of its origin, `via` where it came from, or 0. */
INLINE int carry(struct __sk_buff *skb, const struct settings *our, u64 origin, u16 from, u64 destination,
		 const struct way *way, const u32 *via, u32 hook, u64 time)
{
	if (!way || !way->by)
		return drop_from(via, NO_ROUTE);
	if (from == NO_SHORT_ID || way->by != BY_VXLAN)
		return to_tap(skb, our, FRAME, origin, destination);
	if (is_same(way->address, via))
		return drop_from(via, RELAY_LOOP);
	if (address(skb, tunnel_id(way->short_id, from), way->how, way->address, way->local))
		return drop_from(via, NO_ROUTE);
	struct neighbour *neighbour = note_traffic(skb, way);
	if (neighbour && is_past(neighbour->told, time, BUSY_PAUSE)) {
		neighbour->told = time;
		ring_output(&busy_neighbours, &neighbour->peer, sizeof(neighbour->peer), 0);
	}
	if ((hook == AT_OUTWARD || hook == AT_SHORTCUT) && time)
		report_destination(skb, destination, way->short_id, time);
	count(FRAMES_OUT);
	return hook == AT_OUTWARD ? PASS : redirect(our->port, 0);
}

/* What becomes of a frame itself once its copies are made; `rest` is for the daemon to do. */
INLINE int finish(struct __sk_buff *skb, const struct settings *our, u64 origin, u32 rest, u32 hook)
{
	if (hook == AT_OUTWARD)
		return rest ? to_tap(skb, our, rest, origin, 0) : DROP;
	if (rest) {
		note(skb, rest, origin, 0);
		clone_redirect(skb, our->tap, 0);
	}
	count(FRAMES_IN);
	return hook == AT_INWARD ? PASS : redirect(our->port, TO_INGRESS);
}

/* Has a copy sent to each neighbour that gets one, and then does the rest. One loop for all would be too much for old
 * kernels to check, and what tail calls go by ends with the daemon: so clones meet `spread` on their way out of the port. */
INLINE int flood(struct __sk_buff *skb, const struct settings *our, u64 origin, const u32 *via, u32 hook)
{
	u32 zero = 0, nowhere[4] = { 0 };
	struct flood *flood = lookup(&floods, &origin);
	struct way *from = lookup(&ways, &origin);
	struct errand *errand = lookup(&errands, &zero);
	if (!flood || !from || !errand)
		return finish(skb, our, origin, 0, hook);
	u32 rest = flood->rest;
	if (from->short_id == NO_SHORT_ID || !flood->count)
		return finish(skb, our, origin, flood->count ? FLOOD_ALL : rest, hook);
	*errand = (struct errand){
		.next = flood->first,
		.end = flood->first + flood->count,
		.skipped = flood->skipped,
		.from = from->short_id,
		.via = { via[0], via[1], via[2], via[3] },
	};
	count(FLOODS);
	for (u32 run = 0; run < RUNS && errand->next != errand->end; run++)
		if (!address(skb, TO_SPREAD, 0, nowhere, nowhere))
			clone_redirect(skb, our->port, 0);
	return finish(skb, our, origin, rest, hook);
}

/* Makes some copies of the flood under way. */
INLINE int spread(struct __sk_buff *skb)
{
	u32 zero = 0;
	struct errand *errand = lookup(&errands, &zero);
	for (u32 i = 0; errand && i < COPIES_PER_RUN && errand->next != errand->end; i++) {
		u32 at = errand->next++;
		struct way *way = lookup(&copies, &at);
		if (!way || at == errand->skipped || is_same(way->address, errand->via) ||
		    address(skb, tunnel_id(way->short_id, errand->from), way->how, way->address, way->local))
			continue;
		note_traffic(skb, way);
		clone_redirect(skb, skb->ifindex, 0);
	}
	return DROP;
}

/* Settles a question for an address on this host, if the frame is one and the owner is known. PASS: it has to travel. */
INLINE int resolve(struct __sk_buff *skb, const struct settings *our, const struct ethernet *ethernet, u64 time)
{
	struct question question;
	if (!our->answers || !overhear(skb, ethernet, &question, time))
		return PASS;
	/* One that goes to the owner alone asks whether it lives. */
	if (is_repeated(&question, time) || !is_group(ethernet->destination[0]))
		return PASS;
	struct binding *binding = lookup(&bindings, question.target);
	if (binding && binding->mac == question.asker)
		return PASS;
	struct place *place = binding ? find(binding->mac, time) : 0;
	int is_known = binding && place && is_fresh(binding, time);
	/* The bridge has shown it to an owner on this host. */
	if (!place || place->peer == our->us)
		return is_known || lookup(&attached, question.target) ? drop(LOCAL_DESTINATION) : PASS;
	struct way *way = lookup(&ways, &place->peer);
	if (!is_known || !way || !way->by || tell_answer(skb, ethernet, &question, binding->mac, time))
		return PASS;
	if (answer(skb, ethernet, binding))
		return drop(MALFORMED_FRAME);
	count(ANSWERS);
	return redirect(our->port, TO_INGRESS);
}

INLINE void sample(u32 port)
{
	if (port && random_number() % SAMPLE == 0)
		ring_output(&busy_ports, &port, sizeof(port), 0);
}

INLINE int is_leased(const struct ethernet *ethernet, u32 port, u64 time)
{
	struct lease *lease = lookup(&leases, &port);
	return lease && time < lease->until && number(ethernet->destination) != lease->bridge;
}

/* The peer to which the bridge sent the like of a frame out of this port within the last second; else 0. */
INLINE u64 peer_past_bridge(const struct settings *our, const struct ethernet *ethernet, u32 port, u64 time)
{
	u64 source = number(ethernet->source), destination = number(ethernet->destination);
	struct place *to = lookup(&places, &destination);
	/* What is for another host itself is our firewall's business. */
	if (!to || to->peer == our->us || to->peer == destination)
		return 0;
	struct place *from = lookup(&places, &source);
	if (!from || from->port != port || is_past(from->bridged, time, PAUSE) || is_past(to->bridged, time, PAUSE))
		return 0;
	return is_leased(ethernet, port, time) ? to->peer : 0;
}

/* A frame out of a container. */
SECTION("classifier")
int weft_shortcut(struct __sk_buff *skb)
{
	union header header;
	u32 zero = 0, port = skb->ifindex, nowhere[4] = { 0 };

	struct settings *our = lookup(&settings, &zero);
	if (!our || load_bytes(skb, 0, &header, sizeof(header.ethernet)))
		return PASS;
	struct flow *flow = slot(&flows_out, skb, &header);
	if (!flow)
		return PASS;
	/* Nothing is due at 0: what goes by the clock is left to the first frame of each tick. */
	u64 time = 0;
	if (__builtin_expect(!holds(flow, &header, port), 0)) {
		time = now();
		u64 peer = peer_past_bridge(our, &header.ethernet, port, time);
		if (!peer)
			return PASS;
		keep(flow, &header, port, peer);
		sample(port);
	}
	/* Never from the cache: a way is taken away just before its seal. */
	u64 peer = flow->to;
	struct way *way = lookup(&ways, &peer);
	if (!way || !way->by)
		return PASS;
	count(SHORTCUTS_OUT);
	return carry(skb, our, our->us, our->short_id, peer, way, nowhere, AT_SHORTCUT, time);
}

/* Puts a frame into the container at this port, as a veth would. */
INLINE int hand_in(struct __sk_buff *skb, u32 port)
{
	count(FRAMES_IN);
	count(SHORTCUTS_IN);
	skb->mark = 0;
	change_type(skb, FOR_THIS_HOST);
	return redirect_peer(port, 0);
}

/* Has a frame from the daemon, or out of a VXLAN packet with this tunnel id, reach a machine that is here. */
INLINE int deliver(struct __sk_buff *skb, const struct settings *our, const union header *header, u32 id, u64 sender,
		   struct place *from, const struct place *to, u32 hook, u64 time)
{
	u32 port = to->port;
	struct flow *flow = slot(&flows_in, skb, header);
	sample(port);
	if (flow && from && !is_past(to->bridged, time, PORT_LIFE) && is_leased(&header->ethernet, port, time)) {
		if (!is_past(from->reminded, time, REMINDER)) {
			if (hook == AT_INWARD) {
				keep(flow, header, id, port);
				flow->sender = sender;
			}
			return hand_in(skb, port);
		}
		from->reminded = time;
	}
	return finish(skb, our, 0, 0, hook);
}

/* A frame out of the bridge. */
SECTION("classifier")
int weft_outward(struct __sk_buff *skb)
{
	struct tunnel_key key;
	struct ethernet ethernet;
	u32 zero = 0;

	long failed = get_tunnel_key(skb, &key, OLD_KEY_BYTES, 0);
	if (failed && failed != NOT_THERE)
		failed = get_tunnel_key(skb, &key, OLD_KEY_BYTES, KEY_IPV6);
	/* It has an outer header already, which we gave it. This host's answers to ARP have one too, without a time to live: the
	 * kernel turns that of the question round, and leaves the tunnel id as it is. */
	if (!failed && key.ttl)
		return key.id == TO_SPREAD ? spread(skb) : PASS;
	struct settings *our = lookup(&settings, &zero);
	if (!our || load_bytes(skb, 0, &ethernet, sizeof(ethernet)))
		return drop(MALFORMED_FRAME);
	u64 us = our->us, destination = number(ethernet.destination);
	u64 time = now();
	u32 nowhere[4] = { 0 };
	if (destination == 0xc28001) /* 01:80:c2:00:00:00, spanning tree */
		return drop(SPANNING_TREE);
	if (!is_here(skb, our, &ethernet, time))
		return drop(INJECTED);
	int verdict = resolve(skb, our, &ethernet, time);
	if (verdict != PASS)
		return verdict;
	struct place *place = is_group(destination) ? 0 : find(destination, time);
	if (place) {
		u64 peer = place->peer;
		if (peer == us)
			return drop(LOCAL_DESTINATION);
		if (is_past(place->bridged, time, PAUSE))
			place->bridged = time;
		sample(skb->ingress_ifindex);
		/* Of a peer that is gone nothing is known: the machine may be elsewhere. */
		struct way *way = lookup(&ways, &peer);
		if (way)
			return carry(skb, our, us, our->short_id, peer, way, nowhere, AT_OUTWARD, time);
	}
	if (is_echo(skb, &ethernet, time))
		return drop(INJECTED);
	return flood(skb, our, us, nowhere, AT_OUTWARD);
}

/* Whether a frame for another peer is relayed. The last hop needs no check unless floods of that origin pass through us. */
INLINE int may_relay(u64 origin, u64 destination, u64 sender)
{
	return is_parent(origin, sender) || (is_parent(destination, destination) && !lookup(&floods, &origin));
}

/* A frame from a peer: on to others, and to the bridge. `sender` is the neighbour that it came from by VXLAN, and `id` its
 * tunnel id. The daemon has checked the reverse path of its own frames, and says whether they may be flooded. */
INLINE int arrive(struct __sk_buff *skb, const struct settings *our, u64 origin, u64 destination, const u32 *via, u32 id,
		  u64 sender, int may_flood, u32 hook, u64 time)
{
	union header header;
	const struct ethernet *ethernet = &header.ethernet;

	if (load_bytes(skb, 0, &header, sizeof(*ethernet)))
		return drop(MALFORMED_FRAME);
	u64 us = our->us;
	/* The daemon sends ICMP errors to other peers in our name. */
	if (origin == us && (hook == AT_INWARD || destination == us))
		return drop_from(via, OWN_ORIGIN);
	u64 to = number(ethernet->destination);
	if (hook == AT_INWARD &&
	    !(destination == us ? accepts(origin, sender, is_group(to), time) : may_relay(origin, destination, sender)))
		return drop(REVERSE_PATH);
	if (destination != us) {
		struct way *from = lookup(&ways, &origin);
		u16 from_id = from ? from->short_id : NO_SHORT_ID;
		return carry(skb, our, origin, from_id, destination, lookup(&ways, &destination), via, hook, time);
	}
	struct place *source = learn(our, number(ethernet->source), origin, is_announcement(skb, ethernet), time);
	struct question question;
	if (our->answers)
		overhear(skb, ethernet, &question, time);
	struct place *place = is_group(to) ? 0 : find(to, time);
	if (place && place->peer == us)
		return deliver(skb, our, &header, id, sender, source, place, hook, time);
	if (hook == AT_INWARD ? is_parent(origin, sender) : may_flood)
		return flood(skb, our, origin, via, hook);
	return finish(skb, our, origin, 0, hook);
}

/* Whether a heartbeat from an unknown address is looked at: a neighbour may have a new one, but anybody can send them. */
INLINE int admits_stray(void)
{
	u32 zero = 0;
	u64 time = now(), *last = lookup(&last_stray, &zero);
	if (!last || !is_past(*last, time, STRAY_PAUSE))
		return 0;
	*last = time;
	return 1;
}

/* A frame out of a VXLAN packet, or one that from_daemon has let in. */
SECTION("classifier")
int weft_inward(struct __sk_buff *skb)
{
	struct tunnel_key key;
	u32 zero = 0;

	long failed = get_tunnel_key(skb, &key, OLD_KEY_BYTES, 0);
	if (failed == NOT_THERE)
		return PASS;
	if (!failed) {
		key.address[1] = key.address[2] = key.address[3] = 0;
	} else if (get_tunnel_key(skb, &key, OLD_KEY_BYTES, KEY_IPV6)) {
		return drop(MALFORMED_FRAME);
	} else if (!(key.address[1] | key.address[2] | key.address[3])) {
		/* It would pass for one of IPv4. */
		return drop(UNKNOWN_SENDER);
	}
	union header header;
	if (load_bytes(skb, 0, &header, sizeof(header.ethernet)))
		return drop(MALFORMED_FRAME);
	struct neighbour *neighbour = lookup(&neighbours, key.address);
	struct flow *flow = slot(&flows_in, skb, &header);
	if (__builtin_expect(neighbour && holds(flow, &header, key.id) && flow->sender == neighbour->peer, 1)) {
		add(&neighbour->in, skb);
		return hand_in(skb, flow->to);
	}
	/* This frame may say that the machine of that flow has moved. */
	if (flow)
		flow->tick = 0;
	struct settings *our = lookup(&settings, &zero);
	if (!our)
		return DROP;
	u32 from_id = key.id & 0xfff, to_id = key.id >> 12 & 0xfff;
	u64 *from = lookup(&short_ids, &from_id);
	u64 *to = lookup(&short_ids, &to_id);
	int is_probe = !header.addresses && !header.more_addresses;
	/* A probe may come before the news of its sender; nobody's frame is lost with it. */
	if (!from || !to || !*from || !*to)
		return is_probe ? DROP : drop_from(key.address, UNKNOWN_PEER);
	u64 origin = *from, destination = *to;
	if (is_probe && (neighbour || admits_stray()))
		return to_tap(skb, our, PROBE, origin, destination);
	if (!neighbour)
		return drop(UNKNOWN_SENDER);
	add(&neighbour->in, skb);
	neighbour->heard = now();
	return arrive(skb, our, origin, destination, key.address, key.id, neighbour->peer, 0, AT_INWARD, neighbour->heard);
}

/* A frame from the daemon: out of a datagram of sleeve, a probe to be sent, or one of its inquiries. */
SECTION("classifier")
int from_daemon(struct __sk_buff *skb)
{
	struct label label;
	u32 zero = 0;

	struct settings *our = lookup(&settings, &zero);
	if (!our || load_bytes(skb, 14, &label, sizeof(label)))
		return drop(MALFORMED_FRAME);
	u64 how = ROOM_KEEPS_GSO | ROOM_KEEPS_CHECKSUM;
	if (adjust_room(skb, -(s32)sizeof(label), ROOM_AT_MAC, how) || store_bytes(skb, 12, &label.type, 2, 0))
		return drop(MALFORMED_FRAME);
	if (label.what == AS_FROM_BRIDGE || label.what == FOR_BRIDGE)
		return redirect(our->port, label.what == FOR_BRIDGE ? TO_INGRESS : 0);
	u64 origin = number(label.origin), destination = number(label.destination);
	if (label.what == PROBE) {
		struct way *from = lookup(&ways, &origin), *to = lookup(&ways, &destination);
		if (!from || !to || from->short_id == NO_SHORT_ID || to->short_id == NO_SHORT_ID)
			return DROP;
		if (address(skb, tunnel_id(to->short_id, from->short_id), label.how, label.address, label.local))
			return DROP;
		return redirect(our->port, 0);
	}
	u32 nowhere[4] = { 0 };
	return arrive(skb, our, origin, destination, nowhere, 0, 0, label.what != NOT_TO_FLOOD, AT_FROM_DAEMON, now());
}

/* A frame for the daemon gets its label. */
SECTION("classifier")
int to_daemon(struct __sk_buff *skb)
{
	u64 origin = skb->cb[1] | (u64)(skb->cb[2] & 0xffff) << 32;
	u64 destination = skb->cb[2] >> 16 | (u64)skb->cb[3] << 16;
	struct label label = { .type = skb->vlan_present ? skb->vlan_proto : 0, .what = skb->cb[0] };
	struct tunnel_key key;

	six_bytes(label.origin, origin);
	six_bytes(label.destination, destination);
	if (label.what == PROBE) {
		if (get_tunnel_key(skb, &key, OLD_KEY_BYTES, 0)) {
			if (get_tunnel_key(skb, &key, OLD_KEY_BYTES, KEY_IPV6))
				return drop(MALFORMED_FRAME);
			label.how = KEY_IPV6;
			label.address[1] = key.address[1];
			label.address[2] = key.address[2];
			label.address[3] = key.address[3];
		}
		label.address[0] = key.address[0];
	}
	if (change_head(skb, sizeof(label), 0) || store_bytes(skb, 0, &label, sizeof(label), 0))
		return drop(MALFORMED_FRAME);
	return PASS;
}

char terms[] SECTION("license") = "Apache-2.0";
