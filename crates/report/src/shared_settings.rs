//! The settings that hosts should share. `weft invite` passes them on, `weft init` lists them, and `weft doctor --all` compares them.

/// The value of a setting whose feature is turned off.
pub const OFF: &str = "off";
/// The value of a switch that is turned on.
pub const ON: &str = "on";

/// How strictly hosts share a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// A difference between hosts that have the feature is a health condition.
    Required,
    /// A difference is shown, but works.
    Recommended,
    /// It matters only when a host joins, so it is not compared.
    Initial,
}

macro_rules! shared_settings {
    ($($variant:ident $flag:literal $sharing:ident,)+) => {
        /// A setting that hosts should share. Every other setting is a host's own.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum SharedSetting {
            $(#[doc = concat!("`--", $flag, "`")] $variant,)+
        }

        impl SharedSetting {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Returns its flag without the dashes.
            pub const fn flag(self) -> &'static str {
                match self {
                    $(Self::$variant => $flag,)+
                }
            }

            /// Returns how strictly it is shared.
            pub const fn sharing(self) -> Sharing {
                match self {
                    $(Self::$variant => Sharing::$sharing,)+
                }
            }
        }
    };
}

shared_settings! {
    Range "ipalloc-range" Required,
    DefaultSubnet "ipalloc-default-subnet" Recommended,
    RangeDivision "ipalloc-init" Initial,
    ReclaimAfter "reclaim-after" Recommended,
    Ipv6Prefix "ipv6-prefix" Required,
    DnsDomain "dns-domain" Required,
    NoDns "no-dns" Initial,
    DnsOneAddress "dns-one-address" Recommended,
    Mtu "mtu" Recommended,
    NoFastdp "no-fastdp" Initial,
    Port "port" Recommended,
    TunnelRange "tunnel-range" Required,
    TrustedSubnets "trusted-subnets" Recommended,
    MinProtocolVersion "min-protocol-version" Recommended,
    FullMesh "full-mesh" Recommended,
    Policy "policy" Recommended,
    Flows "flows" Recommended,
    ShareLabels "share-labels" Recommended,
}

impl SharedSetting {
    /// Returns the shared setting with this flag, if there is one.
    pub fn find(flag: &str) -> Option<Self> {
        let mut all = Self::ALL.iter().copied();
        all.find(|setting| setting.flag() == flag)
    }

    /// Returns the flags of the settings that must be the same on all hosts that have the feature.
    pub fn required() -> impl Iterator<Item = &'static str> {
        let all = Self::ALL.iter();
        all.filter(|setting| setting.sharing() == Sharing::Required)
            .map(|setting| setting.flag())
    }

    /// Returns whether a host omits this setting from those that it reports to its peers while the
    /// setting is off. Earlier releases treat any reported value as "on".
    pub const fn is_omitted_if_off(self) -> bool {
        matches!(self, Self::Ipv6Prefix | Self::Policy | Self::ShareLabels)
    }

    /// Returns whether another host should get this value of its flag.
    pub fn is_passed_on(self, value: &str) -> bool {
        // An observer never divides the range, which says nothing about the next host.
        !(self == Self::RangeDivision && value == "observer")
    }
}
