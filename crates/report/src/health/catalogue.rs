//! The catalogue of health conditions: one entry for each kind, with its id, severity and remedy.
//!
//! An id never changes. A remedy can have placeholders such as `{port}`, which [`Kind::remedy_with`] fills in. It
//! names a change of settings as [advice](super::advice), such as `{set policy true}`, and never as a command.

/// How serious a condition is, and so where it is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// Containers cannot count on being attached. Status, log and metrics report it while it lasts.
    Critical,
    /// Something else does not work as it should. Status, log and metrics report it while it lasts.
    Warning,
    /// Something may not work as it should. Only `weft doctor` reports it.
    Notice,
    /// Everything works, but something could be better. Only `weft doctor` reports it, and still exits with 0.
    Info,
    /// A command or a start fails. Only its caller and `weft doctor` report it.
    Error,
}

impl Severity {
    /// Returns the word that `/v1/status` uses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning | Self::Notice => "warning",
            Self::Info => "info",
            Self::Error => "error",
        }
    }
}

macro_rules! catalogue {
    ($(#[$doc:meta] $kind:ident, $id:literal, $severity:ident, $remedy:literal;)*) => {
        /// A kind of health condition. `status` lists conditions in this order.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $(#[$doc] $kind,)*
        }

        impl Kind {
            /// All kinds, in order.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns the id that scripts and alerts match.
            pub const fn id(self) -> &'static str {
                match self { $(Self::$kind => $id,)* }
            }

            /// Returns how serious this kind is.
            pub const fn severity(self) -> Severity {
                match self { $(Self::$kind => Severity::$severity,)* }
            }

            /// Returns the remedy as the catalogue has it, with its placeholders.
            pub const fn template(self) -> &'static str {
                match self { $(Self::$kind => $remedy,)* }
            }
        }
    };
}

catalogue! {
    /// The state file cannot be written.
    StateNotWritable, "state-not-writable", Critical,
        "free space on that file system, or mount it writable; if its disk has stalled, check the storage";
    /// Another machine has this peer's name.
    NameClash, "name-clash", Critical,
        "if this host is the copy, run 'weft reset' and set it up again without the setting name, to give it a name of its own; otherwise do that on the other host, and then run 'weft restart' here";
    /// Two peers claim to own the same range, or use the same address.
    AddressesContested, "addresses-contested", Critical,
        "see 'weft status ipam'; detach the conflicting address, or reset the host that was removed or restored";
    /// An address in use here is in the range of another peer, which has not answered the request for it.
    AddressOwnedElsewhere, "address-owned-elsewhere", Warning,
        "connect that peer, remove it with 'weft rmpeer' if it is gone, or detach the address";
    /// An address that the allocator did not assign is in use on this host and on another.
    AddressDuplicate, "address-duplicate", Warning,
        "detach or hide the address on one of the hosts, or remove it from the interface if it was added by hand";
    /// Two containers have the MAC address that their users gave them.
    MacDuplicate, "mac-duplicate", Warning,
        "stop one of the containers, or create it again with another MAC address";
    /// A peer reports a ring that does not match ours.
    RangesDiffer, "ranges-differ", Critical,
        "reset the hosts of one group, and add them to the other group, with its ipalloc-range";
    /// Every address of the allocation range is in use.
    RangeFull, "range-full", Warning,
        "detach containers that are no longer needed, or move all hosts to a larger ipalloc-range";
    /// Every address of a subnet is in use.
    SubnetFull, "subnet-full", Warning,
        "detach containers of that subnet, or attach new ones to a larger subnet";
    /// Only unreachable peers have free addresses in the range or in a subnet.
    FreeAddressesUnreachable, "free-addresses-unreachable", Warning,
        "reconnect those peers, or take over their addresses with 'weft rmpeer' if they are gone for good";
    /// Another program keeps changing the bridge or one of its ports.
    BridgeNotOurs, "bridge-not-ours", Critical,
        "configure other programs to ignore the interfaces weave and vethwe*";
    /// The bridge has no free port.
    BridgeFull, "bridge-full", Warning,
        "detach containers, or run new ones on another host";
    /// Containers are on another bridge, or have the netmask of an earlier range.
    ContainersCutOff, "containers-cut-off", Warning,
        "create those containers again; renew an address of this host with 'weft hide ADDRESS' and 'weft expose'";
    /// A route or a routing rule takes packets for an exposed subnet away from the bridge.
    SubnetCaptured, "subnet-captured", Warning,
        "exclude the subnet from the VPN, or remove the route; 'ip rule add to SUBNET lookup main priority 100' overrides a later rule";
    /// This host is the gateway of containers, but does not forward packets.
    ForwardingOff, "forwarding-off", Warning,
        "set that sysctl to 1, and correct the file in /etc/sysctl.d or the program that turned it off";
    /// There is an IPv6 prefix, but IPv6 is off on this host.
    Ipv6Unavailable, "ipv6-unavailable", Warning,
        "set net.ipv6.conf.all.disable_ipv6 to 0 and boot without ipv6.disable=1, or on this host {unset ipv6-prefix}";
    /// The connection tracking table is full.
    ConntrackFull, "conntrack-full", Warning,
        "raise net.netfilter.nf_conntrack_max, or find the source of the connections with 'conntrack -L'";
    /// A probe does not pass the host's firewall.
    FirewallBlocks, "firewall-blocks", Warning,
        "allow this traffic in the firewall's saved configuration, unless the block is intended";
    /// Weft's firewall rules are missing or changed.
    FirewallNotOurs, "firewall-not-ours", Warning,
        "check that nft and iptables work and that no other program changes Weft's rules";
    /// The Docker proxy has a TCP port that does not verify clients.
    ProxyUnauthenticated, "proxy-unauthenticated", Warning,
        "{set tlsverify true}, or {set proxy-listen unix:///var/run/weave/weave.sock}";
    /// The Docker proxy serves nothing on its TCP port, because it does not know whether it must verify clients.
    ProxyPortClosed, "proxy-port-closed", Warning,
        "start or restart Docker, or {set tlsverify true}; the settings tls and no-detect-tls open the port to every client";
    /// Containers cannot execute the wait program in the state directory.
    WaitProgramUnusable, "wait-program-unusable", Warning,
        "put the state directory (WEFT_STATE_DIR) on a file system that allows execution and ACLs, or {set proxy false}";
    /// The Docker network `weave` cannot be created, or gets no addresses.
    DockerNetworkUnusable, "docker-network-unusable", Warning,
        "fix the cause; Weft creates the network again after 'docker network rm weave'";
    /// The Docker Engine has stopped answering.
    DockerEngineDown, "docker-engine-down", Warning,
        "start Docker; if this host no longer uses it, run 'weft reload'";
    /// A container of a Compose project that spans hosts is on the wrong host, or was created without the placement.
    ComposeMisplaced, "compose-misplaced", Warning,
        "if its service runs on another host, move its data with 'weft compose --move SERVICE' and remove the container; otherwise run 'weft compose' in the project's directory, and then the commands that it prints";
    /// Containers on two hosts use separate copies of one volume or directory of a Compose project.
    ComposeSecondCopy, "compose-second-copy", Warning,
        "remove the container and the storage that are out of DNS; if those have the right data, run 'weft compose --claim SERVICE' on their host; for replicas, name the storage in the label weft.compose.separate";
    /// A container of a Compose project that spans hosts keeps exiting.
    ComposeCrashing, "compose-crashing", Warning,
        "read its output with 'docker logs' on that host";
    /// A container depends on something that the Docker proxy no longer does for Compose.
    ComposeOutdated, "compose-outdated", Warning,
        "to move a project, run 'weft compose' on each of its hosts, and then the commands that it prints; to replace a container that mounts a resolver file, run 'docker compose up -d --force-recreate' through the proxy";
    /// Containers of two Compose projects have the same short name.
    NameAmbiguous, "name-ambiguous", Warning,
        "run 'weft compose' for each project and recreate its containers, or use NAME.PROJECT with Weft's domain in clients and rules";
    /// A container asks to be in DNS only while it is healthy, but has no health check.
    HealthCheckMissing, "health-check-missing", Warning,
        "create the container again with a health check, or without that label";
    /// Hosts disagree about the subnet of a named network, or something else has addresses in it.
    NetworkConflict, "network-conflict", Warning,
        "stop the network's containers on one side, remove the network there and create it again, with the other side's --subnet if that has one";
    /// A named network has different rules on two hosts.
    NetworkRulesDiffer, "network-rules-differ", Warning,
        "create the network again with the same options on all hosts";
    /// A port of `weft publish` leads to no container, or is not held.
    PortUnserved, "port-unserved", Warning,
        "start the service, correct its name with 'weft publish', or close the port with 'weft unpublish'";
    /// A WireGuard client, or the host itself, does not reach a network that it was given.
    AccessCutOff, "access-cut-off", Warning,
        "fix the cause, or end that access with 'weft client remove' or 'weft hide'";
    /// The containers of named networks reach each other through Docker's gateway network.
    NetworksNotIsolated, "networks-not-isolated", Warning,
        "stop those containers and run 'docker network rm docker_gwbridge'; Docker creates it again";
    /// Docker's gateway network publishes ports on other addresses than the Engine's defaults for bridges say.
    DockerDefaultsIgnored, "docker-defaults-ignored", Warning,
        "stop the containers of Weft's networks and run 'docker network rm docker_gwbridge'; Weft creates it again";
    /// Requests to the Kubernetes API server fail.
    KubernetesApi, "kubernetes-api", Warning,
        "check the API server and kube-proxy, or set WEFT_KUBE_API to the server's own address";
    /// The node is not ready for Kubernetes pods.
    KubernetesNotReady, "kubernetes-not-ready", Critical,
        "fix the cause; until then Weft's pod on this node is not ready";
    /// A Kubernetes node runs with other settings than those of its pod.
    UpdateHeldBack, "update-held-back", Warning,
        "undo the update of the DaemonSet, or do what the message says; until then the update goes no further";
    /// This node does not reach most of the other Nodes.
    NodeIsolated, "node-isolated", Critical,
        "allow TCP port 6783 and UDP ports 6783-6785 between the nodes, and give all the same passphrase; until then this node gets no new pods";
    /// The pods' range overlaps the cluster's Services.
    RangeOverlapsServices, "range-overlaps-services", Warning,
        "set IPALLOC_RANGE to the cluster's pod range; in a running cluster, follow 'Change the range' in Weft's docs/kubernetes-operations.md";
    /// kube-proxy masquerades the connections of pods to Services.
    KubeProxyHidesClients, "kube-proxy-hides-clients", Warning,
        "give kube-proxy the pods' range as --cluster-cidr, or none, and turn --masquerade-all off; until then NetworkPolicies judge a Service's clients by their node's address";
    /// The CNI files of a Kubernetes node keep pods from getting Weft's network, or a part of it.
    CniFilesWrong, "cni-files-wrong", Warning,
        "correct the node's CNI files; Weft notices within ten seconds";
    /// A pod of this node got its interface from another plugin.
    PodBypassesPlugin, "pod-bypasses-plugin", Warning,
        "check that the runtime uses the directories given as --cni-bin-dir and --cni-conf-dir, and then delete the pod";
    /// The rules of network policy are not in the kernel as they should be.
    PolicyRulesFailed, "policy-rules-failed", Critical,
        "fix the cause; until then this host refuses new pods and containers that need these rules";
    /// A NetworkPolicy cannot be enforced, so it allows nothing.
    PolicyNotEnforced, "policy-not-enforced", Warning,
        "correct the policy or make it smaller; until then it isolates its pods and allows nothing";
    /// A container with rules has a way around them.
    PolicyBypassed, "policy-bypassed", Warning,
        "start the container again with Weft as its only network, and on a Docker network with the options of 'weft dns-args'";
    /// A container has rules in a place where Weft does not read them.
    PolicyLabelIgnored, "policy-label-ignored", Warning,
        "these rules have no effect; give them as options of a Weft network, or create the container through Weft's proxy";
    /// A container was connected to its network again, without the rules that it had there.
    PolicyRulesLost, "policy-rules-lost", Warning,
        "create the container again, as with 'docker compose up -d --force-recreate', or connect it with its rules as --driver-opt; weft.ingress=any leaves it open";
    /// A host's containers can forge the addresses that rules rely on.
    PolicyPeerUnbound, "policy-peer-unbound", Warning,
        "on that host, {set policy true}; or run 'weft acknowledge policy-peer-unbound' if you trust its containers";
    /// `--flows` is given, but connections are not counted.
    FlowsUnavailable, "flows-unavailable", Warning,
        "fix the cause, or {unset flows}; traffic is not affected";
    /// Two hosts have different passphrases.
    PassphraseWrong, "passphrase-wrong", Warning,
        "if that host belongs to this network, give both the same passphrase; if it was expelled or is unknown, never give it the passphrase, but stop or block it, or run 'weft acknowledge passphrase-wrong'";
    /// During a change of the passphrase, a host has one that the others do not have.
    PassphraseSecondaryDiffers, "passphrase-secondary-differs", Warning,
        "give all hosts the same two passphrases, and reload them, before the next round";
    /// During a change of the passphrase, a host is two rounds behind another.
    PassphraseRoundMissed, "passphrase-round-missed", Warning,
        "give that host the passphrase files of a host that is further on, and reload it, unless you are expelling it";
    /// Only one of two hosts has a passphrase.
    PassphraseOneSided, "passphrase-one-sided", Warning,
        "give all hosts the same passphrase, or none to any";
    /// This host's own interfaces or routes keep it from reaching a peer.
    NoRouteToPeer, "no-route-to-peer", Warning,
        "check this host's interfaces, addresses, netmasks and routes, for example with 'ip route get' and 'ip neigh'";
    /// The address of a peer that does not respond has moved to another MAC address.
    PeerAddressConflict, "peer-address-conflict", Warning,
        "check whether two machines have that IP address, for example with 'arping -D'";
    /// A peer has vanished without being stopped or removed.
    PeerLost, "peer-lost", Warning,
        "check that host, its daemon and its network; if it is gone for good, remove it with 'weft rmpeer'";
    /// This host reaches none of its peers, and they were all stopped.
    HostAlone, "host-alone", Warning,
        "start Weft on the other hosts, and check that this host can reach them; if they are gone for good, remove them with 'weft rmpeer'";
    /// A configured peer does not respond to TCP.
    TcpBlocked, "tcp-blocked", Warning,
        "check that the host is up, that both hosts have a route to each other, and that firewalls allow that TCP port; or remove the peer with 'weft forget'";
    /// A configured peer refuses the TCP connection.
    PeerNotListening, "peer-not-listening", Warning,
        "start Weft on that host and check its port and firewall, or remove the peer with 'weft forget'";
    /// The address of a configured peer is reached through Weft's own network.
    PeerInsideOverlay, "peer-inside-overlay", Warning,
        "name the peer by an address that works without Weft, or keep the VPN from using exposed addresses";
    /// This host or a configured peer has reached its connection limit.
    ConnLimit, "conn-limit", Warning,
        "on the full host, {set conn-limit 0}, which lifts the limit; or give the other host another peer";
    /// The passphrase has characters that an editor or a shell probably added.
    PassphraseSuspect, "passphrase-suspect", Warning,
        "if peers do not connect, remove the extra characters and reload; all hosts need the same bytes";
    /// The TCP connection to a peer works, but UDP does not.
    UdpBlocked, "udp-blocked", Warning,
        "allow UDP ports 6783-6785 between the two hosts (with --port, that port and the next two)";
    /// Both hosts have the kernel's WireGuard as a standby, but it does not work between them.
    StandbyBlocked, "standby-blocked", Warning,
        "allow UDP port 6785 between the two hosts (with --port, that port plus two), or run 'weft acknowledge standby-blocked' if such pauses do no harm";
    /// A tunnel keeps losing packets, and this host's load does not explain that.
    PacketLoss, "packet-loss", Warning,
        "check the network between the two hosts for faults and congestion, for example with mtr, 'ip -s link' and 'tc -s qdisc'";
    /// All tunnels to a peer keep failing and recovering.
    ConnectionUnstable, "connection-unstable", Warning,
        "check the network between the two hosts for heavy loss, a failing cable or an IP address that two machines have, and check the load on both hosts";
    /// This host sends as much as the path to a peer can carry.
    LinkFull, "link-full", Warning,
        "limit the bulk traffic to that host, or give the path more bandwidth; if a provider throttles only UDP, {set prefer-tcp true} on the host behind it";
    /// A setting that must be the same on all hosts is not.
    SettingsDiffer, "settings-differ", Warning,
        "give all hosts the same value; 'weft doctor --all' shows which host has which";
    /// A peer's host name does not resolve.
    PeersUnresolved, "peers-unresolved", Warning,
        "fix the host name or the resolver, or remove the peer with 'weft forget'";
    /// Another peer's clock is far from ours.
    ClockSkew, "clock-skew", Warning,
        "synchronize the clocks, for example with NTP";
    /// The DNS server cannot listen.
    NamesNotAnswered, "names-not-answered", Warning,
        "free that address, or {set dns-listen-address ADDRESS:PORT}";
    /// With `dns-on-host`, the host's resolver could not be told of the DNS server.
    NamesNotOnHost, "names-not-on-host", Warning,
        "start systemd-resolved and run 'weft expose', or {unset dns-on-host}";
    /// An upstream resolver forwards queries back to Weft.
    ResolverLoop, "resolver-loop", Warning,
        "list a resolver in that file that does not forward to Weft";
    /// An upstream resolver does not respond.
    ResolverDead, "resolver-dead", Warning,
        "check that resolver and the route and firewall on the way to it, or list another one in that file";
    /// There is no resolver for names outside the network.
    NoUpstreamResolver, "no-upstream-resolver", Warning,
        "add a nameserver line to that file, or {set resolv-conf FILE}";
    /// The fast datapath does not work as it should.
    FastdpHindered, "fastdp-hindered", Warning,
        "fix the cause, or {set no-fastdp true} to turn the fast datapath off";
    /// The daemon is not running.
    DaemonStopped, "daemon-stopped", Notice,
        "{start}";
    /// The daemon has ended with an error.
    DaemonCrashed, "daemon-crashed", Error,
        "fix the cause; 'weft log' has the details";
    /// The daemon does not respond.
    DaemonHangs, "daemon-hangs", Error,
        "resume it with 'kill -CONT' if it is stopped; otherwise check the disk and 'dmesg', and run 'weft restart'";
    /// Another host does not answer `doctor --all`.
    HostNotAnswering, "host-not-answering", Notice,
        "run 'weft doctor' there; a host does not answer if it is down, overloaded or cut off, runs Weave Net, or is reached only through Weave Net";
    /// The settings or the passphrase cannot be used.
    SettingsInvalid, "settings-invalid", Error,
        "correct it; 'weft config check' tests the settings file";
    /// The settings file has changes that a reload would apply.
    ReloadPending, "reload-pending", Notice,
        "apply them with 'weft reload', or undo them in the file";
    /// The settings file has changes that need a restart.
    RestartPending, "restart-pending", Notice,
        "apply them with 'weft restart', or undo them in the file";
    /// The passphrase file does not have the daemon's passphrase.
    PassphraseFileDiffers, "passphrase-file-differs", Notice,
        "copy that file from another host; to change the passphrase everywhere, use 'weft passphrase change'";
    /// The kernel lacks something that Weft needs.
    KernelFeatureMissing, "kernel-feature-missing", Error,
        "load the kernel module or install the program that is named; in a container, add NET_ADMIN, SYS_ADMIN and /dev/net/tun";
    /// The firewall drops packets for the router port.
    PortFiltered, "port-filtered", Notice,
        "allow TCP port 6783 and UDP ports 6783-6785 (with --port, that port and the next two), unless this host only dials out or the rules name its peers";
    /// Traffic to a peer takes another tunnel than the preferred one.
    PreferredPathUnused, "preferred-path-unused", Info,
        "allow UDP ports 6783-6785 between the two hosts, and 6784 on the interface weft-wg if a firewall filters that; to stay on sleeve, {set encrypted-path sleeve}, or without a passphrase {set no-fastdp true}";
    /// The underlay carries jumbo frames, and containers have the default MTU.
    JumboFramesUnused, "jumbo-frames-unused", Info,
        "if every host has this note, {change} on each; all hosts need the same value";
    /// A route of the host leads into the allocation range.
    RouteOverlap, "route-overlap", Error,
        "remove the route, or on all hosts {set ipalloc-range CIDR} and recreate the containers";
    /// The CNI configuration or plugins are not usable.
    CniMisconfigured, "cni-misconfigured", Notice,
        "fix the cause, and run 'weft setup-cni'";
    /// A Podman container has two DNS servers, each of which denies the names of the other.
    PodmanResolversMixed, "podman-resolvers-mixed", Notice,
        "create it with '$(weft dns-args) --network NAME:resolver=false', where NAME is Weft's network";
    /// The DNS server of a Podman container does not know Weft's names.
    PodmanNamesMissing, "podman-names-missing", Notice,
        "restart it if it started while Weft's DNS server could not listen; with resolver=false, create it with '$(weft dns-args)'";
    /// A listed Compose project has no container on this host.
    ComposeIdle, "compose-idle", Notice,
        "start its services, or correct its name in compose-projects; the name must be the same on all hosts, and Compose takes it from the directory";
    /// The firewall drops what another bridge of this host carries.
    BridgeFiltered, "bridge-filtered", Notice,
        "run 'iptables -I DOCKER-USER -i BRIDGE -o BRIDGE -j ACCEPT' at each boot; leave bridge-nf-call-iptables on, which keeps containers apart";
    /// A Compose service of this host has containers, but none of them runs.
    ComposeStopped, "compose-stopped", Notice,
        "run 'docker compose up -d' in the project's directory, which starts it or says why it cannot";
    /// Containers on two hosts write what their project takes for the same storage.
    ComposeSplit, "compose-split", Notice,
        "run them on one host, and merge their data; if you share or copy that storage yourself, name it in compose-shared";
    /// Parts of Weave Net are on this host.
    WeaveLeftovers, "weave-leftovers", Notice,
        "migrate with 'weft takeover', or remove them with Weave Net's 'weave reset' or a reboot";
    /// Something will start Weave Net again.
    WeaveRestarts, "weave-restarts", Notice,
        "migrate with 'weft takeover'; if Weft already runs, use 'docker update --restart no' on the container, and disable the unit";
    /// The disk of the state is nearly full.
    DiskNearlyFull, "disk-nearly-full", Notice,
        "free space on that file system";
    /// The state file cannot be opened.
    StateDamaged, "state-damaged", Error,
        "restore the file from a backup, or discard it with 'weft reset --force'";
    /// A table of the kernel is nearly full.
    KernelTableNearlyFull, "kernel-table-nearly-full", Notice,
        "raise the limit that is named, or run fewer containers on this host";
    /// Several peers have the nickname that `rmpeer` was given.
    PeerAmbiguous, "ambiguous-peer", Error,
        "use the peer name instead of the nickname";
    /// `rmpeer` names a peer that is reachable.
    PeerReachable, "peer-in-reach", Error,
        "run 'weft reset' on that host to hand them over, or run 'weft stop' there and try again; a peer that crashed is detected within {seconds} s, and 'weft rmpeer' waits for that; with --force, addresses in use there may be allocated twice";
    /// `rmpeer` names this peer.
    PeerIsSelf, "is-us", Error,
        "use 'weft reset' to hand its addresses to another peer";
    /// The other peers allocate from a different range.
    OtherRange, "other-range", Error,
        "give all peers the same ipalloc-range";
    /// Only unreachable peers own addresses.
    OwnersUnreachable, "peers-unreachable", Error,
        "use 'rmpeer' if they are dead";
    /// A request needs address allocation, which is off.
    AllocationDisabled, "disabled", Error,
        "{set ipalloc-range CIDR}, or give an address such as 10.32.1.5/12";
    /// An address is already assigned with another prefix length.
    PrefixDiffers, "prefix-differs", Error,
        "to change the prefix, detach or hide {address} first";
    /// No address is available yet.
    AddressPending, "address-pending", Error,
        "use --wait to keep waiting";
    /// The stored address data cannot be read.
    AddressDataDamaged, "address-data-damaged", Error,
        "'weft reset' discards the stored data";
    /// Another process listens on a port that the daemon needs.
    PortInUse, "port-in-use", Error,
        "stop the process that uses it (see 'ss -tulpn sport = :{port}'), or {alternative}";
    /// Another daemon listens on the control address.
    ControlAddressInUse, "control-address-in-use", Error,
        "stop it, or {set http-addr ADDRESS:PORT}";
    /// A request names a container, but the daemon does not use Docker.
    DockerNotUsed, "docker-not-used", Error,
        "{set docker-api unix:///var/run/docker.sock}, or use --netns or --pid";
    /// The Docker Engine does not respond.
    DockerUnreachable, "docker-unreachable", Error,
        "is Docker running? for anything other than a Docker container, use --netns or --pid";
    /// The target of `ping` is neither a peer nor an address.
    PingTargetUnknown, "ping-target-unknown", Error,
        "'weft status peers' lists the peers, and 'weft status dns' the names of containers";
    /// The target of `ping` matches several peers.
    PingTargetAmbiguous, "ping-target-ambiguous", Error,
        "use the peer name";
    /// An HTTP client may not use the control API.
    ControlDenied, "control-denied", Error,
        "run it as root, or {set control-group GROUP}";
    /// A command needs root.
    NotRoot, "not-root", Error,
        "run it as root";
    /// The DNS server has no address that containers can reach.
    DnsUnreachable, "dns-unreachable", Error,
        "'{program} expose' gives it an address they can reach";
    /// Containers cannot reach the address given by `--dns-listen-address`.
    DnsAddressUnreachable, "dns-address-unreachable", Error,
        "{unset dns-listen-address}, so that Weft picks an address they can reach";
    /// `reset` cannot hand over addresses, because no daemon runs.
    ResetWithoutDaemon, "reset-without-daemon", Error,
        "first {start}, or clean up this host only with 'weft reset --force'";
    /// `reset` left addresses with this peer.
    AddressesNotHandedOver, "addresses-not-handed-over", Error,
        "When all remaining peers are reachable, run '{program} rmpeer {peer}' on one of them, unless another host has the same peer name.";
}

impl Kind {
    /// Returns the kinds that status, log and metrics report.
    pub fn monitored() -> impl Iterator<Item = Self> {
        let all = Self::ALL.iter().copied();
        all.filter(|kind| matches!(kind.severity(), Severity::Critical | Severity::Warning))
    }

    /// Returns what an operator can do about it.
    pub fn remedy(self) -> String {
        super::advice::expand(self.template())
    }

    /// Returns the remedy with its placeholders replaced by these values.
    pub fn remedy_with(self, values: &[(&str, &dyn std::fmt::Display)]) -> String {
        values.iter().fold(self.remedy(), |remedy, (name, value)| {
            remedy.replace(&format!("{{{name}}}"), &value.to_string())
        })
    }
}
