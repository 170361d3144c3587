//! Tests of the units. `dev/xtask/tests/it/booted_machine/weave_net.rs` gives the drop-ins to a real systemd.

use super::*;
use crate::dice::Dice;

const UNIT: &str = "[Unit]\nExecStart=/bin/ignored\n[Service]\n\
    ExecStartPre=-/opt/bin/weave reset --force\n\
    ExecStartPre=/opt/bin/weave launch \\\n# a comment\n  --no-restart $PEERS\n\
    ExecStartPre=/opt/bin/weave expose -h \"%H.weave.local\"\n\
    ExecStart = /usr/bin/docker attach weave\r\n\
    ExecStop=/opt/bin/weave stop\n";

fn unit(texts: &[&str]) -> ServiceUnit {
    let mut unit = ServiceUnit::default();
    for text in texts {
        unit.read(text);
    }
    unit
}

#[test]
fn commands_are_told_apart_by_what_they_do_with_the_router() {
    for (command, expected) in [
        (
            "/usr/bin/weave stop ; /usr/bin/weave launch a",
            Some(Role::Launch),
        ),
        (
            "/bin/sh -c 'weave status || weave --local launch-router'",
            Some(Role::Launch),
        ),
        ("sudo \"${WEAVE_BIN}\" launch", Some(Role::Launch)),
        ("/usr/bin/docker start -a weave", Some(Role::StartRouter)),
        (
            "docker run --net host docker.io/weaveworks/weave:2.8.1",
            Some(Role::StartRouter),
        ),
        (
            "@/usr/bin/weaver router --port 6783",
            Some(Role::StartRouter),
        ),
        (
            "/usr/bin/docker container logs -f weave",
            Some(Role::Follow),
        ),
        ("-/usr/bin/docker rm -f weave", Some(Role::Stop)),
        ("/usr/bin/docker attach weavescope", None),
        ("/usr/bin/docker run --net weave weaveworks/weaveexec", None),
        ("/usr/bin/docker network connect weave launcher", None),
        ("/usr/local/bin/scope launch", None),
        ("/usr/bin/weave expose", None),
    ] {
        assert_eq!(role(command, "weave"), expected, "{command}");
    }
}

#[test]
fn beside_the_service_a_unit_keeps_only_its_other_commands() {
    let drop_in = unit(&[UNIT]).drop_in("weave", Starter::Service).unwrap();
    let adapted = unit(&[UNIT, &drop_in]);
    assert_eq!(
        Vec::from_iter(adapted.start_commands()),
        ["/opt/bin/weave expose -h \"%H.weave.local\"", "/bin/true"]
    );
    assert!(adapted.commands_of("ExecStop").is_empty() && adapted.remains_after_exit);
    assert!(drop_in.contains("After=weft.service"));
}

#[test]
fn a_unit_that_launches_weft_loses_only_the_command_that_follows_the_container() {
    let drop_in = unit(&[UNIT]).drop_in("weave", Starter::Launch).unwrap();
    // A change to the running `ExecStartPre` would make systemd skip the rest of that list.
    assert!(!drop_in.contains("ExecStartPre") && !drop_in.contains("ExecStop"));
    assert!(!unit(&[UNIT, &drop_in]).has_role(Role::Follow, "weave"));

    let oneshot = unit(&["[Service]\nRemainAfterExit=True\nExecStart=weave launch"]);
    assert_eq!(oneshot.drop_in("weave", Starter::Launch), None);
    assert!(
        oneshot.keeps_launched_processes() && !unit(&[UNIT, &drop_in]).keeps_launched_processes()
    );
}

#[test]
fn no_unit_touches_the_router_after_its_drop_in() {
    const PIECES: [&str; 16] = [
        "\n[Service]\n",
        "\n[Unit]\n",
        "\nExecStart=",
        "\nExecStartPre=",
        "\nExecStop=",
        "\\",
        "\n",
        "#",
        " ",
        "weave ",
        "launch ",
        "stop ",
        "docker ",
        "attach ",
        "é",
        "; ",
    ];
    for seed in 0..3000 {
        let mut dice = Dice(seed);
        let pieces = (0..dice.below(30)).map(|_| PIECES[dice.index(PIECES.len())]);
        let text = format!("[Service]\n{}", String::from_iter(pieces));

        let drop_in = unit(&[&text]).drop_in("weave", Starter::Service).unwrap();
        let adapted = unit(&[&text, &drop_in]);
        let mut commands = adapted.commands.values().flatten();
        assert!(
            commands.all(|command| role(command, "weave").is_none()),
            "seed {seed}: {text:?}"
        );
    }
}
