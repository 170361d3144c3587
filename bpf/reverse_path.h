/* The reverse-path forwarding (RPF) check, which keeps frames from looping while peers disagree about the topology
 * (docs/internals/forwarding.md). overlay::frame::reverse_path is the same check for the daemon's threads. */

#pragma once

#include "kernel.h"
#include "values.h"

/* Milliseconds that the alternate neighbour must have been silent before another takes its place. */
#define ALTERNATE_IDLE 250

/* The neighbours from which the frames of one origin are accepted. */
struct reverse_path {
	u64 parent; /* in the origin's broadcast tree, or 0; the daemon writes only this */
	u64 alternate; /* the last that brought a frame for this host and is neither the parent nor the origin */
	u64 alternate_seen;
};

MAP(reverse_paths, HASH, sizeof(u64), sizeof(struct reverse_path), PEERS, NO_PREALLOC);

/* Returns whether the frames of an origin may be passed on if they come from this neighbour. */
INLINE int is_parent(u64 origin, u64 sender)
{
	struct reverse_path *path = lookup(&reverse_paths, &origin);
	return path && path->parent == sender;
}

/* Returns whether a frame for this host is delivered if it comes from this neighbour. */
INLINE int rpf_accepts(u64 origin, u64 sender, int is_multicast, u64 time)
{
	if (sender == origin)
		return 1;
	struct reverse_path *path = lookup(&reverse_paths, &origin);
	if (!path)
		return 0;
	if (path->parent == sender)
		return 1;
	/* An origin that is our neighbour sends us its own copy. */
	if (is_multicast && path->parent == origin)
		return 0;
	if (path->alternate != sender && !has_elapsed(path->alternate_seen, time, ALTERNATE_IDLE))
		return 0;
	if (path->alternate_seen != time)
		path->alternate_seen = time;
	if (path->alternate != sender)
		path->alternate = sender;
	return 1;
}
