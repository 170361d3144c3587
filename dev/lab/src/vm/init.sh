#!/busybox sh
# The first process of an emulated machine (`vm.rs`). It mounts the host's files, and starts `serve` or systemd on them.
set -e
/busybox mkdir -p /applets /host /layer /new
/busybox --install -s /applets
PATH=/applets

for module in /modules/*; do insmod "$module"; done
mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000,ro,cache=loose host /host
mount -t tmpfs layer /layer
mkdir /layer/upper /layer/work
mount -t overlay -o lowerdir=/host,upperdir=/layer/upper,workdir=/layer/work root /new

cd /new
mkdir -p shared scratch lib/modules
mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000 shared shared
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t devtmpfs dev dev
mount -t tmpfs -o mode=755 run run
mount -t tmpfs scratch scratch
mkdir dev/pts dev/shm dev/net
mount -t devpts devpts dev/pts
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin
ln -s fd/1 dev/stdout
ln -s fd/2 dev/stderr
# Distributions create this device at boot. The kernel loads the module when it is opened.
mknod -m 666 dev/net/tun c 10 200

release=$(uname -r)
rm -rf "lib/modules/$release"
ln -s "$(readlink shared/kernel-modules)/$release" lib/modules/
# The host's own Weft and Docker are not this machine's.
rm -rf etc/weft var/lib/weft etc/docker

if [ ! -d shared/files ]; then
	mount -t cgroup2 cgroup sys/fs/cgroup
	exec switch_root /new /bin/sh /shared/serve
fi

# Nothing starts that the host has enabled.
rm -rf etc/systemd/* etc/fstab etc/modules-load.d usr/lib/modules-load.d .dockerenv \
	lib/systemd/system-generators lib/systemd/system/*.target.wants
tr -d - <proc/sys/kernel/random/uuid >etc/machine-id
cp -a shared/files/. .
mkdir -p etc/systemd/system
cat >etc/systemd/system/serve.service <<UNIT
[Unit]
Wants=systemd-journald.service
After=systemd-journald.service
[Service]
ExecStart=/bin/sh /shared/serve
UNIT
exec switch_root /new /lib/systemd/systemd --unit=serve.service
