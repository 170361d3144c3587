/* Keeps frames in the kernel on a path whose MTU is below the bridge's. The daemon handles those that do not fit: it
 * fragments them, or answers with an ICMP error. */

#pragma once

#include "kernel.h"

enum { ETHERNET_BYTES = 14, VLAN_TAG_BYTES = 4, IPV4_BYTES = 20, IPV6_BYTES = 40, TCP_BYTES = 20, UDP_BYTES = 8 };
enum { PROTOCOL_TCP = 6, PROTOCOL_UDP = 17 };
enum { TCP_SYN = 2, TCP_CHECKSUM_AT = 16, TCP_OPTION_MSS = 2, TCP_OPTION_MSS_BYTES = 4 };

/* Where the transport header of a frame is. The protocol is 0 if the frame has none. */
struct transport {
	u32 protocol;
	u32 offset;
	u32 fixed_ip_bytes; /* the IP header without options, from which the MSS is calculated */
};

INLINE struct transport find_transport(const struct __sk_buff *skb)
{
	struct transport none = { 0 };
	u8 start[12]; /* the EtherType, and the IP header up to IPv4's protocol */
	if (load_bytes(skb, 12, start, sizeof(start)))
		return none;
	const u8 *ip = start + 2;

	if (start[0] == 0x86 && start[1] == 0xdd)
		return (struct transport){ ip[6], ETHERNET_BYTES + IPV6_BYTES, IPV6_BYTES };
	int is_later_fragment = (ip[6] & 0x1f) | ip[7];
	if (start[0] != 0x08 || start[1] != 0x00 || is_later_fragment)
		return none;
	return (struct transport){ ip[9], ETHERNET_BYTES + (ip[0] & 15) * 4, IPV4_BYTES };
}

/* Returns the MTU that a packet needs if its frame has this length. The kernel keeps a VLAN tag outside the frame. */
INLINE u32 needed_mtu(const struct __sk_buff *skb, u32 frame_bytes)
{
	return frame_bytes - ETHERNET_BYTES + (skb->vlan_present ? VLAN_TAG_BYTES : 0);
}

/* Lowers the MSS of a SYN to `limit`. Returns 0 if its first option is another one, so that the daemon must search. */
INLINE int clamp_mss(struct __sk_buff *skb, u32 tcp_offset, u32 limit)
{
	struct {
		u8 kind;
		u8 bytes;
		u16 mss;
	} option;
	if (load_bytes(skb, tcp_offset + TCP_BYTES, &option, sizeof(option)))
		return 0;
	if (option.kind != TCP_OPTION_MSS || option.bytes != TCP_OPTION_MSS_BYTES)
		return 0;
	if (__builtin_bswap16(option.mss) <= limit)
		return 1;

	u16 lower = __builtin_bswap16(limit);
	return !store_bytes(skb, tcp_offset + TCP_BYTES + 2, &lower, sizeof(lower), 0) &&
	       !replace_in_checksum(skb, tcp_offset + TCP_CHECKSUM_AT, option.mss, lower, sizeof(lower));
}

/* Returns whether the kernel may send a frame, or each of its segments, on a path with this MTU. It clamps the MSS of a
 * SYN, so that TCP sends only segments that fit. */
INLINE int fit_to_path(struct __sk_buff *skb, u32 mtu)
{
	struct transport transport = find_transport(skb);
	u32 header_bytes = UDP_BYTES;

	if (transport.protocol == PROTOCOL_TCP) {
		u8 length_and_flags[2];
		if (load_bytes(skb, transport.offset + 12, length_and_flags, sizeof(length_and_flags)))
			return 0;
		header_bytes = (length_and_flags[0] >> 4) * 4;
		u32 mss = mtu - needed_mtu(skb, ETHERNET_BYTES + transport.fixed_ip_bytes + TCP_BYTES);
		if (length_and_flags[1] & TCP_SYN && header_bytes > TCP_BYTES && !clamp_mss(skb, transport.offset, mss))
			return 0;
	}

	u32 segment_bytes = skb->gso_size;
	if (!segment_bytes)
		return needed_mtu(skb, skb->len) <= mtu;

	u32 headers = transport.offset + header_bytes;
	/* The segments of a container's own UDP tunnel have further headers, which make a frame of full segments longer
	 * than this. The daemon then tells the sender the MTU. Until then, WireGuard fragments what is too long. */
	int is_plain_udp = transport.protocol == PROTOCOL_UDP && skb->len - headers <= skb->gso_segs * segment_bytes;
	if (transport.protocol != PROTOCOL_TCP && !is_plain_udp)
		return 0;
	return needed_mtu(skb, headers + segment_bytes) <= mtu;
}
