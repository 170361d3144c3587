//! `compose --claim` and `compose --move`: say which host has the valid copy of a service's data.

use std::time::Duration;

use api::v1::compose::{CLAIM_ROUTE, Claimed, MOVE_ROUTE, MoveProgress, MoveStage, ServiceName};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use wire::quote::printable;

use crate::base::error::{Failure, Outcome};
use crate::client::Client;

const POLL_PERIOD: Duration = Duration::from_millis(100);
const BAR: &str = "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}";

pub(super) fn claim(client: &Client, name: &ServiceName) -> Outcome {
    let claimed: Claimed = client
        .waiting("the other hosts")
        .post_json(CLAIM_ROUTE, name)?;
    let service = format!("{} of the project {}", name.service, claimed.project);

    let mut lines = vec![if claimed.storage.is_empty() {
        format!("{service} has no data that must stay on one host.")
    } else {
        let storage = Vec::from_iter(claimed.storage.iter().map(String::as_str)).join(", ");
        format!("This host has the valid copy of {storage}, and may start {service}.")
    }];
    for host in &claimed.outranked_hosts {
        lines.push(format!(
            "The copy on {host} is out of date now, and gets no traffic."
        ));
    }
    let lines = lines.iter().map(|line| printable(line) + "\n");
    client.say(&claimed, &String::from_iter(lines))
}

/// Has the daemon move a service, and follows its progress. The move goes on if this command is interrupted.
pub(super) fn move_away(client: &Client, name: &ServiceName) -> Outcome {
    let mut progress: MoveProgress = client
        .waiting("the other hosts")
        .post_json(MOVE_ROUTE, name)?;
    let (service, host) = (printable(&progress.service), printable(&progress.host));

    let style = ProgressStyle::with_template(BAR).expect("the template is valid");
    let bar = ProgressBar::no_length().with_style(style);
    while !progress.stage.is_final() {
        bar.set_message(match progress.stage {
            MoveStage::Stopping => format!("stopping {service}"),
            MoveStage::Copying
                if progress.total_bytes > 0 && progress.sent_bytes >= progress.total_bytes =>
            {
                "verifying".to_owned()
            }
            MoveStage::Copying => format!("copying to {host}"),
            MoveStage::Starting => format!("starting {service} on {host}"),
            MoveStage::Checking | MoveStage::Done | MoveStage::Failed(_) => "checking".to_owned(),
        });
        bar.set_length(progress.total_bytes);
        bar.set_position(progress.sent_bytes);

        std::thread::sleep(POLL_PERIOD);
        match client.get_json(MOVE_ROUTE) {
            Ok(Some(next)) => progress = next,
            Ok(None) | Err(_) => {
                progress.stage = MoveStage::Failed(format!(
                    "this host's daemon has stopped or restarted, and may have left {service} stopped"
                ))
            }
        }
    }
    bar.finish_and_clear();

    if let MoveStage::Failed(why) = &progress.stage {
        let state = if progress.runs_here_again {
            format!("{service} runs here again; ")
        } else {
            String::new()
        };
        let hint = format!("{state}the same command goes on from where this one has ended");
        return Err(Failure::with_hint(
            client.program,
            &format!("cannot move {service} to {host}: {why}"),
            &hint,
        ));
    }
    let mut text = format!(
        "{service} of the project {} runs on {host} now.\n",
        printable(&progress.project)
    );
    if !progress.storage.is_empty() {
        text += &format!(
            "Copied and verified {} ({}). This host's copy is out of date, and stays until you remove it.\n",
            printable(&progress.storage.join(", ")),
            HumanBytes(progress.total_bytes)
        );
    }
    client.say(&progress, &text)
}
