# The control groups named `$name` of a machine or a node. This text precedes their scripts.

has_only_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

hierarchies() { grep ' - cgroup2\? ' /proc/self/mountinfo | cut -d ' ' -f 5; }

# Prints one group for each hierarchy. With cgroup v1 they are below the caller's, so that the test's limits apply to the machine.
# With v2 alone the group is at the top, because the test's group contains processes and therefore cannot delegate controllers.
groups() {
	if has_only_v2; then
		echo "/sys/fs/cgroup/$name"
		return
	fi
	for hierarchy in $(hierarchies); do
		case $(stat -f -c %T "$hierarchy") in
		cgroup2fs) own=$(sed -n 's/^0:://p' /proc/self/cgroup) ;;
		*) own=$(sed -n "s/^[0-9]*:\(name=\)\?${hierarchy##*/}://p" /proc/self/cgroup) ;;
		esac
		echo "$hierarchy$own/$name"
	done
}

# Enables all controllers for the children of a v2 group. Only the real root, which has no `cgroup.type`, may then contain
# processes. Those of any other group, such as the root of a container, move to its child `init`, as they do for Docker in Docker.
delegate() { # GROUP
	has_only_v2 || return 0
	controllers=$(sed 's/[^ ]\+/+&/g' "$1/cgroup.controllers")
	# A process may fork or exit while the others are being moved.
	for _ in $(seq 20); do
		if [ -e "$1/cgroup.type" ]; then
			for pid in $(cat "$1/cgroup.procs"); do
				mkdir -p "$1/init"
				echo "$pid" 2>/dev/null >"$1/init/cgroup.procs" || :
			done
		fi
		if echo "$controllers" 2>/dev/null >"$1/cgroup.subtree_control"; then return; fi
	done
	echo "cannot write $controllers to $1/cgroup.subtree_control" >&2
	return 1
}

# A group that an earlier boot has left behind delegates controllers, so no process could join it.
reset_groups() {
	remove_groups
	has_only_v2 || return 0
	delegate /sys/fs/cgroup
	mkdir "/sys/fs/cgroup/$name"
	delegate "/sys/fs/cgroup/$name"
}

join() { # SUBGROUP
	for group in $(groups); do
		for level in "$group" "$group/$1"; do
			mkdir -p "$level"
			for limit in cpuset.cpus cpuset.mems; do
				[ ! -e "$level/cgroup.clone_children" ] || [ ! -e "$level/$limit" ] || echo "$(cat "$level/../$limit")" >"$level/$limit"
			done
		done
		echo $$ >"$level/cgroup.procs"
	done
}

mount_groups() { # in the new /sys below `$root`, as the hierarchies are here
	has_only_v2 || mount -t tmpfs -o mode=755 tmpfs "$root/sys/fs/cgroup"
	grep '^[^ ]* /sys/fs/cgroup[^ ]* cgroup2\? ' /proc/mounts | while read -r _ place kind options _; do
		mkdir -p "$root$place"
		mount -t "$kind" -o "$options" "$kind" "$root$place"
	done
}

remove_groups() { for group in $(groups); do [ ! -d "$group" ] || find "$group" -depth -type d -exec rmdir {} +; done; }

