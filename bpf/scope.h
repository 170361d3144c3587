/* The addresses between which frames may bypass the bridge. Weft's isolation and the host's firewall let all such frames
 * pass (linux::datapath::fastdp::bypass_scope), so any other frame must take the bridge. */

#pragma once

#include "kernel.h"
#include "values.h"

/* A subnet of each IP version, in network byte order. The words for IPv4 have it twice: for the source, and for the
 * destination. A bit outside the mask makes a subnet empty. */
struct scope {
	u64 ipv4;
	u64 ipv4_mask;
	u64 ipv6[2];
	u64 ipv6_mask[2];
};

/* Returns whether both addresses of an IPv4 or IPv6 frame are in the scope. */
INLINE int is_in_scope(struct __sk_buff *skb, const struct ethernet *ethernet, const struct scope *scope)
{
	u64 words[4];
	if (ethernet->type[0] == 8)
		return !load_bytes(skb, 26, words, 8) && (words[0] & scope->ipv4_mask) == scope->ipv4;
	if (load_bytes(skb, 22, words, sizeof(words)))
		return 0;
	u64 differences = 0;
	for (int i = 0; i < 4; i++)
		differences |= (words[i] & scope->ipv6_mask[i % 2]) ^ scope->ipv6[i % 2];
	return !differences;
}
