//! What a runtime passes to a CNI plugin, and what a delegated plugin prints.

use api::v1::endpoint::{Checked, Endpoint, Interface};
use plugins::cni::{Assignment, Call, Error, Operation, Role, conflist, error_object};

const COMMANDS: [&str; 6] = ["ADD", "DEL", "CHECK", "GC", "STATUS", "VERSION"];

/// The input is the configuration, `CNI_ARGS`, the container's id and a delegate's output, separated by zero bytes. Every
/// operation gets it. DEL accepts whatever ADD accepts, for the same endpoint, and CHECK accepts the result of ADD.
pub fn run(bytes: &[u8]) {
    let mut parts = bytes.split(|byte| *byte == 0);
    let [config, arguments, container, output] = [(); 4].map(|()| parts.next().unwrap_or_default());
    let parse = |role, command: &str, config: &[u8]| {
        let environment = |name: &str| {
            let value = match name {
                "CNI_COMMAND" => command.as_bytes(),
                "CNI_ARGS" => arguments,
                "CNI_CONTAINERID" if !container.is_empty() => container,
                _ => b"eth0",
            };
            Some(String::from_utf8_lossy(value).into_owned())
        };
        Call::parse(role, &environment, config).map(|call| call.operation)
    };
    let delegated = Assignment::of_delegate("other", output).ok();
    Error::of_delegate("other", output);
    conflist::uses_weft(config);
    assert!(
        conflist::mistakes(config)
            .iter()
            .all(|mistake| mistake.len() < 8192)
    );
    assert!(
        conflist::render(true, &[(conflist::Chained::Portmap, output)])["cniVersion"].is_string()
    );
    for (role, command) in [Role::Network, Role::Ipam]
        .into_iter()
        .flat_map(|role| COMMANDS.map(|command| (role, command)))
    {
        match parse(role, command, config) {
            Err(error) => {
                assert!([1, 2, 4, 6, 7].contains(&error.code), "{error:?}");
                assert!(error_object(&error, config).to_string().len() < 8192);
            }
            Ok(Operation::Add(add)) => {
                let deleted = parse(role, "DEL", config);
                assert!(matches!(deleted, Ok(Operation::Delete(Some(id))) if id == add.id));
                let Ok(request) = add.request(delegated.as_ref(), "10.32.0.0/12".parse().ok())
                else {
                    continue;
                };
                let result = add.result(&request, delegated.as_ref(), &checked().endpoint);
                let mut next: serde_json::Value =
                    serde_json::from_slice(config).expect("ADD has read it");
                let is_first = std::mem::replace(&mut next["prevResult"], result).is_null();
                if let Ok(Operation::Check(check)) =
                    parse(role, "CHECK", next.to_string().as_bytes())
                    && is_first
                    && request.mtu_bytes.is_none()
                {
                    assert_eq!(check.compare(&checked()), Ok(()));
                }
            }
            Ok(Operation::Check(check)) => drop(check.compare(&checked())),
            Ok(_) => {}
        }
    }
}

fn checked() -> Checked {
    let interface = Interface {
        name: "eth0".to_owned(),
        host_name: "vethwepl1".to_owned(),
        host_mac: None,
        mac: "02:00:00:00:00:01".to_owned(),
        mtu_bytes: 1376,
        routes: Vec::new(),
    };
    Checked {
        endpoint: Endpoint {
            interface: Some(interface),
            addresses: vec!["10.32.0.1/12".to_owned()],
            ..Endpoint::default()
        },
        problems: Vec::new(),
        routes: Vec::new(),
        requested_gateway: None,
        requested_routes: Vec::new(),
    }
}
