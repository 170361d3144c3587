# Prepares the kernel package that is unpacked in `package` for emulated machines (`kernels.rs`). $1 is the kernel's release.
release=$1
modules=root/lib/modules/$release

mv "package/boot/vmlinuz-$release" kernel
mkdir -p "$modules" root/usr/lib
# Some versions of kmod look below `usr`, where newer packages also have their modules.
ln -s ../../lib/modules root/usr/lib/modules
[ -e package/lib ] || ln -s usr/lib package/lib

(
	cd "package/lib/modules/$release"
	ls -d modules.builtin* modules.order kernel/crypto kernel/lib kernel/net kernel/arch/*/crypto \
		kernel/drivers/virtio kernel/drivers/net/*.ko* kernel/drivers/net/vxlan kernel/drivers/net/wireguard \
		kernel/drivers/net/ipvlan kernel/drivers/net/ethernet/intel/e1000 \
		kernel/fs/9p kernel/fs/netfs kernel/fs/fscache kernel/fs/overlayfs kernel/fs/fuse 2>/dev/null |
		tar -c -T -
) | tar -x -C "$modules"
rm -r package
# Decompression is slow in an emulator.
find root -name '*.ko.xz' -exec xz -d {} +
depmod -b root "$release"

case $release in *-amd64) ;; *) exit 0 ;; esac

# The first file system of a machine that mounts the host's files (`vm.rs`): busybox, and the modules for that in their order.
mkdir -p start/modules
cp "$(command -v busybox)" start/
number=10
modprobe -d root -S "$release" -a --show-depends virtio_pci 9pnet_virtio 9p overlay |
	awk '/^insmod/ && !seen[$2]++ { print $2 }' |
	while read -r module; do
		cp "$module" start/modules/$number.ko
		number=$((number + 1))
	done
(cd start && find . | busybox cpio -o -H newc) >start.cpio
rm -r start

# The kernel without compression. The x86 boot protocol says where it is; its last four bytes are its size.
header() { od -An "-tu$2" -j "$1" -N "$2" kernel; }
offset=$((($(header 497 1) + 1) * 512 + $(header 584 4)))
tail -c +$((offset + 1)) kernel | head -c $(($(header 588 4) - 4)) >payload
xz -dc <payload >vmlinux || zstd -dc <payload >vmlinux || cp kernel vmlinux
rm payload
