# The steps in the life of a machine (`machine.rs`): STEP NAME DIRECTORY [WORD...]. `$0` is this text.
step=$1 name=$2 here=$3
shift 3
root=$here/root

assemble() {
	mkdir -p "$root" "$here/upper" "$here/work" "$here/home" "$here/docker"
	mount -t overlay -o "lowerdir=/,upperdir=$here/upper,workdir=$here/work" overlay "$root"
	mkdir -p "$root/var/lib/docker"
	mount --bind "$here/docker" "$root/var/lib/docker"
	mount --bind "$here/home" "$root/root"
	mount -t proc proc "$root/proc"
	for part in dev run tmp; do mount -t tmpfs -o mode=755 tmpfs "$root/$part"; done
	chmod 1777 "$root/tmp"
	mkdir "$root/dev/net" "$root/dev/pts" "$root/dev/shm"
	for device in null zero full random urandom tty net/tun; do cp -a /dev/$device "$root/dev/$device"; done
	mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
	ln -s pts/ptmx "$root/dev/ptmx"
	ln -s /proc/self/fd "$root/dev/fd"
}

case $step in
make) exec unshare --mount --pid --kill-child sh -ec "$0" "$0" install "$name" "$here" "$@" ;;
install)
	assemble
	cp --remove-destination /etc/resolv.conf "$root/etc/resolv.conf"
	printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
	exec chroot "$root" sh -ec '
		get() { DEBIAN_FRONTEND=noninteractive apt-get -qq -o Dpkg::Options::=--force-unsafe-io --no-install-recommends "$@"; }
		get install systemd dbus "$@" || { get update && get install systemd dbus "$@"; }
		# Nothing that this machine starts or has set up is to be had there, and nothing that touches the kernel.
		rm -rf /etc/systemd/* /etc/fstab /etc/init.d /etc/docker /etc/weft /var/lib/weft /usr/local/bin/weft /etc/NetworkManager \
			/lib/systemd/system-generators /lib/systemd/system/*.target.wants /usr/sbin/policy-rc.d /etc/machine-id
		systemd-machine-id-setup
		systemctl add-wants sysinit.target systemd-journald.service dbus.socket' sh "$@"
	;;
boot)
	reset_groups
	exec unshare --mount --pid --net --uts --ipc --kill-child sh -ec "$0" "$0" join "$name" "$here"
	;;
join)
	# The waiting `unshare` stays outside: systemd cannot enable controllers while its root group contains a process.
	join machine
	exec unshare --cgroup sh -ec "$0" "$0" init "$name" "$here"
	;;
init)
	assemble
	mount -t sysfs -o ro sysfs "$root/sys"
	for part in fs kernel vm; do mount --bind -o ro "$root/proc/sys/$part" "$root/proc/sys/$part"; done
	mount_groups
	ip link set lo up
	cd "$root"
	pivot_root . mnt
	umount -l mnt
	mount --make-rshared /
	exec env -i container=lab /lib/systemd/systemd --unit=multi-user.target
	;;
enter)
	join machine/session
	exec nsenter --target "$1" --all env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin sh -ec "$2"
	;;
remove) remove_groups ;;
esac
