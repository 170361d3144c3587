# `cargo xtask release` builds this from finished files, and defines the macros that begin with weft_.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.xzdio
%global _binary_filedigest_algorithm 8
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: weft
Version: %{weft_version}
Release: 1
Summary: Encrypted network for containers on many hosts
License: Apache-2.0 AND LGPL-2.1-or-later AND MIT AND ISC AND BSD-3-Clause AND Zlib
AutoReqProv: no
Requires: nftables
Recommends: iptables
# RHEL 10 has br_netfilter there, which policy and flows need.
Recommends: (kernel-modules-extra if (redhat-release >= 10 and kernel-core))

%description
Weft connects containers on multiple hosts to one virtual Ethernet switch. It
allocates IP addresses, provides DNS, encrypts traffic with a shared
passphrase and needs no central database. It is compatible with Weave Net 2.8
and can replace it in place, one host at a time.

%install
cp -aT "%{weft_files}" "%{buildroot}"

# Does not start the daemon, because without a passphrase any host could join. A running daemon is upgraded in place.
%post
if [ -d /run/systemd/system ]; then
	systemctl --system daemon-reload || true
fi
# NetworkManager must learn that Weft's interfaces are not its own.
if [ -d /run/NetworkManager ]; then
	nmcli general reload conf >/dev/null 2>&1 || true
fi
if [ -S /run/weft/weft.sock ]; then
	/usr/bin/weft upgrade || echo "weft: the new version is installed, but the daemon still runs the old one" >&2
fi

# The argument is the number of versions that remain, so 0 is a removal and not an upgrade.
%preun
if [ "$1" = 0 ] && { [ -d /run/weft ] || [ -d /run/systemd/system ]; }; then
	/usr/bin/weft stop || true
fi

# State and settings are kept: the package did not create them, and only `weft reset` can release this host's addresses.
%postun
if [ "$1" = 0 ]; then
	rm -f /etc/systemd/system/*.wants/weft.service /etc/systemd/system/*.wants/weft-plugin.socket
	if [ -d /run/systemd/system ]; then
		systemctl --system daemon-reload || true
	fi
fi

%files
/usr/bin/weft
/usr/lib/NetworkManager/conf.d/weft.conf
/usr/lib/firewalld/services/weft.xml
/usr/lib/systemd/network/05-weft.network
/usr/lib/systemd/system/weft*
/usr/libexec/netavark/weft
/usr/share/bash-completion/completions/weft
/usr/share/fish/vendor_completions.d/weft.fish
/usr/share/zsh/site-functions/_weft
/usr/share/weft
%doc /usr/share/doc/weft
%doc /usr/share/man/man1/weft*
%license /usr/share/licenses/weft

%changelog
* %{weft_date} %{packager} - %{weft_version}-1
- See /usr/share/doc/weft/NEWS.gz.
