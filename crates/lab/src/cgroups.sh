# The control groups named `$name` of a machine or a node. This text precedes their scripts.
hierarchies() { grep ' - cgroup2\? ' /proc/self/mountinfo | cut -d ' ' -f 5; }

groups() { # one in each hierarchy, below that of the test: its limits hold for the machine
	for hierarchy in $(hierarchies); do
		case $(stat -f -c %T "$hierarchy") in
		cgroup2fs) own=$(sed -n 's/^0:://p' /proc/$PPID/cgroup) ;;
		*) own=$(sed -n "s/^[0-9]*:\(name=\)\?${hierarchy##*/}://p" /proc/$PPID/cgroup) ;;
		esac
		echo "$hierarchy$own/$name"
	done
}

join() { # a part of those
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
	[ "$(hierarchies)" = /sys/fs/cgroup ] || mount -t tmpfs -o mode=755 tmpfs "$root/sys/fs/cgroup"
	grep '^[^ ]* /sys/fs/cgroup[^ ]* cgroup2\? ' /proc/mounts | while read -r _ place kind options _; do
		mkdir -p "$root$place"
		mount -t "$kind" -o "$options" "$kind" "$root$place"
	done
}

remove_groups() { for group in $(groups); do [ ! -d "$group" ] || find "$group" -depth -type d -exec rmdir {} +; done; }

