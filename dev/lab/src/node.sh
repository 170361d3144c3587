# The steps in the life of a node (`node.rs`): STEP NAME DIRECTORY [WORD...]. `$0` is this text.
step=$1 name=$2 here=$3
shift 3

case $step in
boot) # NAMESPACE HOSTNAME
	reset_groups
	exec nsenter --net="$1" unshare --mount --pid --uts --ipc --kill-child --mount-proc sh -ec "$0" "$0" join "$name" "$here" "$2"
	;;
join) # HOSTNAME
	# The waiting `unshare` stays outside: a process in the node's root group would prevent delegation.
	join machine
	exec unshare --cgroup sh -ec "$0" "$0" init "$name" "$here" "$1"
	;;
init) # HOSTNAME
	echo "$1" >/proc/sys/kernel/hostname
	for place in /etc /opt /usr/local /var/lib; do
		mkdir -p "$here/node$place/upper" "$here/node$place/work"
		mount -t overlay -o "lowerdir=$place,upperdir=$here/node$place/upper,workdir=$here/node$place/work" overlay "$place"
	done
	# The runtimes mount overlays of their own, which cannot be stored on one.
	for place in /var/lib/containerd /var/lib/containers /var/lib/cni /var/lib/kubelet /var/log /opt/cni /etc/cni /etc/weft; do
		mkdir -p "$here/node/plain$place" "$place"
		mount --bind "$here/node/plain$place" "$place"
	done
	mount -t tmpfs -o mode=755 tmpfs /run
	mkdir -p /run/weft /var/lib/weft "$here/run" "$here/state"
	mount --bind "$here/run" /run/weft
	mount --bind "$here/state" /var/lib/weft
	rm -f /etc/machine-id /etc/resolv.conf
	tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
	: >/etc/resolv.conf

	root=$here/node
	mkdir -p "$root/sys"
	mount -t sysfs sysfs "$root/sys"
	mount_groups
	umount --lazy /sys
	mount --move "$root/sys" /sys
	delegate /sys/fs/cgroup
	mount --make-rshared /
	touch /run/booted
	# The shell reaps orphans while it waits.
	while :; do
		sleep 3600 &
		wait
	done
	;;
enter) # PID SCRIPT
	# Finding the groups takes dozens of processes, so only the first command does it.
	if [ -e "$here/$name.groups" ]; then
		while read -r group; do echo $$ >"$group/machine/session/cgroup.procs"; done <"$here/$name.groups"
	else
		groups >"$here/$name.groups.$$"
		join machine/session
		mv "$here/$name.groups.$$" "$here/$name.groups"
	fi
	exec nsenter --target "$1" --mount --pid --net --uts --ipc --cgroup sh -ec "$2"
	;;
remove) remove_groups ;;
esac
