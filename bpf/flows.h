/* The flow cache of the bridge bypass. Until the kernel's next tick, 10 ms at most, frames with the same addresses skip
 * the lookups of MACs and leases. Entries expire that fast, so changes need no invalidation. */

#pragma once

#include "discovery.h"
#include "kernel.h"
#include "scope.h"
#include "values.h"

/* The number of cached flows per CPU and direction. */
#define FLOWS 64

/* A cached flow, identified by its two MAC addresses. */
struct flow {
	u64 tick;
	u64 addresses;
	u32 more_addresses;
	u32 from; /* out: the port; in: the tunnel id */
	u64 to; /* out: the peer; in: the port */
	u64 sender; /* in: the neighbour that passed the reverse path check */
	struct scope scope; /* of the port's lease */
};

MAP(flows_out, PER_CPU_ARRAY, sizeof(u32), sizeof(struct flow), FLOWS);
MAP(flows_in, PER_CPU_ARRAY, sizeof(u32), sizeof(struct flow), FLOWS);

/* Returns whether a frame may bypass the bridge. ARP and ICMPv6 may not, so that the bridge keeps learning. */
INLINE int may_bypass(struct __sk_buff *skb, const struct ethernet *ethernet)
{
	u8 next;
	if (skb->vlan_present)
		return 0;
	if (ethernet->type[0] == 8)
		return !ethernet->type[1];
	return ethernet->type[0] == 0x86 && ethernet->type[1] == 0xdd && !load_bytes(skb, 20, &next, 1) && next != ICMP6;
}

/* The Ethernet header, also readable as words. */
union header {
	struct ethernet ethernet;
	struct {
		u64 addresses;
		u32 more_addresses;
	};
};

/* Returns the cache slot for a frame's flow, or 0 if the frame may not bypass the bridge. */
INLINE struct flow *flow_slot(const void *flows, struct __sk_buff *skb, const union header *header)
{
	u32 at = (header->ethernet.destination[5] * 31 + header->ethernet.source[5]) % FLOWS;
	return may_bypass(skb, &header->ethernet) ? lookup(flows, &at) : 0;
}

INLINE int flow_matches(const struct flow *flow, const union header *header, u32 from)
{
	return flow && flow->tick == ticks() && flow->addresses == header->addresses &&
	       flow->more_addresses == header->more_addresses && flow->from == from;
}

INLINE void cache_flow(struct flow *flow, const union header *header, u32 from, u64 to, const struct scope *scope)
{
	flow->scope = *scope;
	flow->tick = ticks();
	flow->addresses = header->addresses;
	flow->more_addresses = header->more_addresses;
	flow->from = from;
	flow->to = to;
}
