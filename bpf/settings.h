/* The settings that the daemon gives the programs. */

#pragma once

#include "kernel.h"

/* This host's identity and devices. */
struct settings {
	u64 us;
	u32 port; /* the VXLAN device, which is a port of the bridge */
	u32 tap;
	u16 short_id;
	u8 answers; /* whether proxy ARP and ND are on */
	u8 copies_dscp; /* whether the outer header gets the DSCP of the frame */
	/* These let the next daemon recognise the programs as its own. */
	u32 udp_port;
	u64 namespace;
};

/* The map with the one entry, which fastdp.c defines. */
extern struct map settings;
