/* Proxy ARP and ND (RFC 9161): snoops ARP (RFC 826) and neighbour discovery (RFC 4861), and answers requests locally
 * instead of flooding them. Doubtful ones are forwarded: docs/internals/datapath.md, "ARP and neighbour discovery".
 *
 * IPv4 addresses are stored as IPv4-mapped IPv6 addresses, ::ffff:a.b.c.d. */

#pragma once

#include "values.h"

/* The maximum number of local container addresses. Requests for further ones are flooded to all peers. */
#define ATTACHED 8192
/* How long a snooped binding is valid and a request is remembered, in milliseconds. */
#define BINDING_LIFE 60000

#define HTONS __builtin_bswap16
#define HTONL __builtin_bswap32

struct arp {
	u32 spaces;
	u16 lengths;
	u16 operation;
	u8 sender_mac[6];
	u8 sender[4];
	u8 target_mac[6];
	u8 target[4];
};

enum { ETHERNET_AND_IPV4 = 0x00010800, ADDRESS_LENGTHS = 0x0604, REQUEST = 1, REPLY = 2 };

/* A solicitation or an advertisement with its IPv6 header and one option. */
struct nd {
	u32 flow;
	u16 length;
	u8 next;
	u8 hops;
	u32 source[4];
	u32 destination[4];
	u8 type;
	u8 code;
	u16 checksum;
	u8 flags;
	u8 reserved[3];
	u32 target[4];
	u16 option;
	u8 mac[6];
};

enum { ICMP6 = 58, SOLICITATION = 135, ADVERTISEMENT = 136 };
enum { BARE_BYTES = 24, WITH_MAC_BYTES = 32, SOURCE_MAC = 0x0101, TARGET_MAC = 0x0201 };
/* Flags of an advertisement. */
enum { ROUTER = 0x80, SOLICITED = 0x40, OVERRIDE = 0x20 };

/* The binding of an IP address to a MAC. */
struct binding {
	u64 mac;
	u64 stated; /* when the owner last stated all that a reply needs, or 0 */
	u64 flags;
};

struct request {
	u32 target[4];
	u64 asker;
};

/* Reports a proxy reply to the daemon, which verifies it (plane::proxy_arp_check). */
struct proxy_reply {
	u32 target[4];
	u64 mac;
	u64 time;
	u8 question[88]; /* the frame */
};

MAP(bindings, LRU_HASH, 4 * sizeof(u32), sizeof(struct binding), SET_BY_LOADER);
/* When each request was last seen. */
MAP(questions, LRU_HASH, sizeof(struct request), sizeof(u64), SET_BY_LOADER);
/* The addresses of this host's containers. */
MAP(attached, HASH, 4 * sizeof(u32), sizeof(u8), ATTACHED, NO_PREALLOC);
MAP(answers, RING, 0, 0, 65536);

/* Records a binding. Returns whether it was known; if not, other hosts may have to learn it from this frame too. */
INLINE int learn_binding(const u32 *address, u64 mac, u64 stated, u8 flags)
{
	struct binding *old = lookup(&bindings, address);
	struct binding new = { mac, stated, flags };
	if (!old || old->mac != mac) {
		update(&bindings, address, &new, 0);
		return 0;
	}
	if (stated)
		*old = new;
	return 1;
}

/* Forgets an address that is about to change owner, or for which a proxy answers. */
INLINE int forget_binding(const u32 *address)
{
	delete(&bindings, address);
	return 0;
}

INLINE int snoop_arp(struct __sk_buff *skb, struct request *question, u64 time)
{
	struct arp arp;
	if (load_bytes(skb, 14, &arp, sizeof(arp)) || arp.spaces != HTONL(ETHERNET_AND_IPV4) ||
	    arp.lengths != HTONS(ADDRESS_LENGTHS))
		return 0;
	u32 sender[4] = { 0, 0, HTONL(0xffff) };
	__builtin_memcpy(question->target, sender, sizeof(sender));
	__builtin_memcpy(&question->target[3], arp.target, 4);
	__builtin_memcpy(&sender[3], arp.sender, 4);
	if (!sender[3])
		return forget_binding(question->target);
	if (load_u48(arp.sender_mac) != question->asker)
		return forget_binding(sender);
	return learn_binding(sender, question->asker, time, 0) && arp.operation == HTONS(REQUEST) &&
	       sender[3] != question->target[3];
}

INLINE int snoop_nd(struct __sk_buff *skb, struct request *question, u64 time)
{
	struct nd nd;
	u32 bare = __builtin_offsetof(struct nd, option);
	if (load_bytes(skb, 14, &nd, bare) || nd.next != ICMP6 || nd.hops != 255 || nd.code)
		return 0;
	int names_itself = nd.length == HTONS(WITH_MAC_BYTES) && !load_bytes(skb, 14, &nd, sizeof(nd)) &&
			   load_u48(nd.mac) == question->asker;
	if (nd.type == ADVERTISEMENT) {
		/* Advertisements for anycast addresses and from proxies do not override. One without options says
		 * nothing new. */
		if (names_itself && nd.option == HTONS(TARGET_MAC) && nd.flags & OVERRIDE)
			learn_binding(nd.target, question->asker, time, nd.flags & ROUTER);
		else if (nd.length != HTONS(BARE_BYTES))
			forget_binding(nd.target);
		return 0;
	}
	if (nd.type != SOLICITATION)
		return 0;
	if (!(nd.source[0] | nd.source[1] | nd.source[2] | nd.source[3]))
		return forget_binding(nd.target);
	__builtin_memcpy(question->target, nd.target, sizeof(nd.target));
	/* A solicitation does not say whether its sender is a router. */
	return names_itself && nd.option == HTONS(SOURCE_MAC) && learn_binding(nd.source, question->asker, 0, 0);
}

/* Learns bindings from an ARP or ND frame. Returns whether it is a plain request, and then fills in `question`. Tagged
 * frames are ignored, because a VLAN has its own addresses. */
INLINE int snoop(struct __sk_buff *skb, const struct ethernet *ethernet, struct request *question, u64 time)
{
	int is_arp = ethernet->type[0] == 8 && ethernet->type[1] == 6;
	int is_ipv6 = ethernet->type[0] == 0x86 && ethernet->type[1] == 0xdd;
	if (!(is_arp || is_ipv6) || skb->vlan_present)
		return 0;
	question->asker = load_u48(ethernet->source);
	return is_arp ? snoop_arp(skb, question, time) : snoop_nd(skb, question, time);
}

/* Records a request, and returns whether it is a repeat. A repeat means that the reply did not help, so the owner
 * itself must answer. */
INLINE int is_repeated(const struct request *question, u64 time)
{
	u64 *asked = lookup(&questions, question);
	int is_repeated = asked && !has_elapsed(*asked, time, BINDING_LIFE);
	update(&questions, question, &time, 0);
	return is_repeated;
}

INLINE int is_fresh(const struct binding *binding, u64 time)
{
	return binding->stated && !has_elapsed(binding->stated, time, BINDING_LIFE);
}

/* Reports to the daemon the proxy reply that this request is about to get. Returns 0 on success. */
INLINE long report_reply(struct __sk_buff *skb, const struct ethernet *ethernet, const struct request *question,
			 u64 mac, u64 time)
{
	struct proxy_reply answer = { .mac = mac, .time = time };
	__builtin_memcpy(answer.target, question->target, sizeof(answer.target));
	if (ethernet->type[0] == 8)
		load_bytes(skb, 0, answer.question, sizeof(*ethernet) + sizeof(struct arp));
	else
		load_bytes(skb, 0, answer.question, sizeof(*ethernet) + sizeof(struct nd));
	return ring_output(&answers, &answer, sizeof(answer), 0);
}

INLINE long make_arp_reply(struct __sk_buff *skb, u64 mac)
{
	struct arp asked;
	if (load_bytes(skb, 14, &asked, sizeof(asked)))
		return 1;
	struct arp arp = { .spaces = asked.spaces, .lengths = asked.lengths, .operation = HTONS(REPLY) };
	store_u48(arp.sender_mac, mac);
	__builtin_memcpy(arp.sender, asked.target, 4);
	__builtin_memcpy(arp.target_mac, asked.sender_mac, 6);
	__builtin_memcpy(arp.target, asked.sender, 4);
	return store_bytes(skb, 14, &arp, sizeof(arp), 0);
}

/* Builds an advertisement without the override flag, as a proxy must (RFC 4861, 7.2.8). */
INLINE long make_nd_reply(struct __sk_buff *skb, u64 mac, u8 flags)
{
	struct nd nd;
	if (load_bytes(skb, 14, &nd, sizeof(nd)))
		return 1;
	__builtin_memcpy(nd.destination, nd.source, sizeof(nd.source));
	__builtin_memcpy(nd.source, nd.target, sizeof(nd.source));
	nd.type = ADVERTISEMENT;
	nd.checksum = 0;
	nd.flags = SOLICITED | flags;
	nd.option = HTONS(TARGET_MAC);
	store_u48(nd.mac, mac);
	u32 sum = sum_difference(0, 0, nd.source, 2 * sizeof(nd.source) + WITH_MAC_BYTES, HTONS(WITH_MAC_BYTES + ICMP6));
	sum = (sum & 0xffff) + (sum >> 16);
	nd.checksum = ~(sum + (sum >> 16));
	return store_bytes(skb, 14, &nd, sizeof(nd), 0);
}

/* Rewrites a request into the owner's reply. Returns 0 on success. */
INLINE long make_reply(struct __sk_buff *skb, const struct ethernet *ethernet, const struct binding *binding)
{
	u64 mac = binding->mac;
	u8 addresses[12];
	__builtin_memcpy(addresses, ethernet->source, 6);
	store_u48(addresses + 6, mac);
	return store_bytes(skb, 0, addresses, sizeof(addresses), 0) ||
	       (ethernet->type[0] == 8 ? make_arp_reply(skb, mac) : make_nd_reply(skb, mac, binding->flags));
}
