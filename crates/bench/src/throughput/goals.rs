//! What the encrypted sleeve has to reach beside the original, and beside another binary of Weft.

use super::network::Underlay;
use super::plan::{
    CIPHER, CPU_FOUR, CPU_PER_GBIT, Comparison, FOUR_STREAMS, OF_ALONE, ONE_STREAM, PACKET_RATE,
    Part, REST, TO_A_AT_ONCE, TRIP,
};
use super::table::{Column, Table};

/// One goal: a ratio of medians, Weft's to that of another row.
struct Goal {
    what: &'static str,
    column: Column,
    bound: Bound,
}

#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// What a changed data plane has to reach beside the one before.
const TRIPS: [Goal; 1] = [Goal {
    what: "median round trip",
    column: TRIP,
    bound: Bound::AtMost(0.8),
}];

/// One stream by each encrypted path, and by the one that is chosen.
const PATHS: [(Comparison, Column, f64); 5] = [
    (Comparison::PATH_TO_ORIGINAL, ONE_STREAM, 10.0),
    (Comparison::PATH_TO_ALONE, OF_ALONE, 0.9),
    (Comparison::DEFAULT_TO_ORIGINAL, ONE_STREAM, 15.0),
    (Comparison::DEFAULT_TO_SLEEVE, OF_ALONE, 0.9),
    (Comparison::DEFAULT_TO_WIREGUARD, OF_ALONE, 0.9),
];

/// Wefts keep that lead while they serve an original too.
const MIXED: [(Comparison, Column, f64); 2] = [
    (Comparison::PATH_TO_ORIGINAL, TO_A_AT_ONCE, 10.0),
    (Comparison::DEFAULT_TO_ORIGINAL, TO_A_AT_ONCE, 15.0),
];

fn goals() -> [Goal; 5] {
    let goal = |what, column, bound| Goal {
        what,
        column,
        bound,
    };
    [
        goal("throughput, one stream", ONE_STREAM, Bound::AtLeast(10.0)),
        goal(
            "throughput, four streams",
            FOUR_STREAMS,
            Bound::AtLeast(10.0),
        ),
        goal("CPU time per gigabit", CPU_PER_GBIT, Bound::AtMost(0.1)),
        goal(
            "CPU time per gigabit, four streams",
            CPU_FOUR,
            Bound::AtMost(0.1),
        ),
        goal("median round trip", TRIP, Bound::AtMost(0.6)),
    ]
}

/// The verdict on a part that has goals, one line for each, and whether all are reached.
pub(super) fn verdict(part: Part, underlay: Underlay, table: &Table) -> Option<(String, bool)> {
    match part {
        Part::Wireguard => beside_other_engines(underlay, table),
        Part::Tcp => Some(beside_the_original(table)),
        Part::Paths => Some(of_paths(
            table,
            "one stream; between Wefts as measured in turns",
            &PATHS,
        )),
        Part::Mixed => Some(of_paths(table, "to A beside C", &MIXED)),
        Part::Trips => beside_the_one_before(table),
        Part::Overhead => Some(beside_the_sleeve(table)),
        Part::Flows | Part::Packets | Part::Many | Part::Relay => None,
        Part::Fastdp => super::fastdp::verdict(table),
    }
}

/// `weft wg` beside others. A goal beside one that took no part is not reached.
fn beside_other_engines(underlay: Underlay, table: &Table) -> Option<(String, bool)> {
    let goal = |what, column, bound| Goal {
        what,
        column,
        bound,
    };
    let goals = |times, trip: Option<f64>| {
        let mut goals = vec![
            goal("throughput, one stream", ONE_STREAM, Bound::AtLeast(times)),
            goal(
                "throughput, four streams",
                FOUR_STREAMS,
                Bound::AtLeast(times),
            ),
            goal("CPU time per gigabit", CPU_PER_GBIT, Bound::AtMost(0.8)),
        ];
        goals.extend(trip.map(|trip| goal("median round trip", TRIP, Bound::AtMost(trip))));
        goals
    };
    let beside_go = match underlay {
        Underlay::Veth => 1.4,
        Underlay::Nic => 1.15,
        // Only told.
        Underlay::Jumbo | Underlay::Free => return None,
    };
    let mut text = String::from("Goals:\n");
    let mut all = true;
    for (rows, goals) in [
        (Comparison::WIREGUARD_GO, goals(beside_go, Some(0.7))),
        (Comparison::GOTATUN, goals(5.0, Some(1.0))),
        (Comparison::BORINGTUN, goals(5.0, None)),
        (Comparison::NEBULA, goals(5.0, None)),
    ] {
        if table.ratio(&rows, &ONE_STREAM).is_some() {
            let (lines, reached) = compare(table, &rows, &goals);
            text.push_str(&format!("\n{}:\n\n{lines}", rows.words));
            all &= reached;
        } else {
            text.push_str(&format!("\n{}: NOT MEASURED\n", rows.words));
            all = false;
        }
    }
    Some((text, all))
}

/// Encrypted paths beside others: at least so many times theirs in a column.
fn of_paths(table: &Table, what: &str, goals: &[(Comparison, Column, f64)]) -> (String, bool) {
    let (mut text, mut all) = (format!("Goals, {what}:\n\n"), true);
    for &(rows, column, times) in goals {
        let goal = Goal {
            what: rows.words,
            column,
            bound: Bound::AtLeast(times),
        };
        let (line, reached) = compare(table, &rows, &[goal]);
        text.push_str(&line);
        all &= reached;
    }
    (text, all)
}

/// `weft wg` beside the sleeve with NaCl, as if their ciphers cost the same.
fn beside_the_sleeve(table: &Table) -> (String, bool) {
    let rows = Comparison::SLEEVE;
    let rest = Goal {
        what: "all but the cipher, per packet",
        column: REST,
        bound: Bound::AtMost(1.1),
    };
    let (lines, cheap) = compare(table, &rows, &[rest]);
    let speed = scaled(table, &rows).unwrap_or(f64::NAN);
    let fast = speed >= 0.95;
    let word = if fast { "reached" } else { "MISSED" };
    let text = format!(
        "Goals, {}:\n\n{lines}\
         * packets per second: at least 0.95 of what the sleeve would carry if a packet's cipher cost it as \
         much as WireGuard's; {speed:.2}: {word}\n",
        rows.words
    );
    (text, cheap && fast)
}

/// The packet rate of one row, as a share of what the other's would be with the cipher of the first.
fn scaled(table: &Table, rows: &Comparison) -> Option<f64> {
    let cipher = |who| table.median(who, &CIPHER);
    let rest = table.median(rows.other, &REST)?;
    let (theirs, with_ours) = (rest + cipher(rows.other)?, rest + cipher(rows.weft)?);
    Some(table.ratio(rows, &PACKET_RATE)? * with_ours / theirs)
}

/// Round trips, if another binary took part.
fn beside_the_one_before(table: &Table) -> Option<(String, bool)> {
    table.ratio(&Comparison::BEFORE, &TRIP)?;
    let (lines, all) = compare(table, &Comparison::BEFORE, &TRIPS);
    Some((format!("Goal, beside the Weft before:\n\n{lines}"), all))
}

/// The goals are those of what Wefts send each other; how far the original's cipher reaches is only
/// told.
fn beside_the_original(table: &Table) -> (String, bool) {
    let (lines, all) = compare(table, &Comparison::ENCRYPTED, &goals());
    let (others, _) = compare(table, &Comparison::SECRETBOX, &goals());
    let text = format!(
        "Goals, encrypted Weft beside the encrypted original:\n\n{lines}\n\
         The same with the original's cipher (`--check` does not count it):\n\n{others}"
    );
    (text, all)
}

/// One line per goal for two rows, and whether all are reached.
fn compare(table: &Table, rows: &Comparison, goals: &[Goal]) -> (String, bool) {
    let mut all = true;
    let mut text = String::new();
    for Goal {
        what,
        column,
        bound,
    } in goals
    {
        let ratio = table.ratio(rows, column).unwrap_or(f64::NAN);
        // What is not a number is not reached.
        let (reached, words, shown) = match *bound {
            Bound::AtLeast(least) => (
                ratio >= least,
                format!("at least {least} times"),
                format!("{ratio:.0$} times", if least < 1.0 { 2 } else { 1 }),
            ),
            Bound::AtMost(most) => (
                ratio <= most,
                format!("at most {most:.1} of it"),
                format!("{ratio:.3} of it"),
            ),
        };
        all &= reached;
        let word = if reached { "reached" } else { "MISSED" };
        let shown = if ratio.is_nan() {
            "not measured".to_owned()
        } else {
            shown
        };
        text.push_str(&format!("* {what}: {words}; {shown}: {word}\n"));
    }
    (text, all)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REACHED: [f64; 6] = [10.0, 10.0, 0.1, 0.1, 60.0, 1.0];
    const SLOW: [f64; 6] = [9.9, 10.0, 0.1, 0.1, 60.0, 1.0];

    /// Samples of Weft, of Weft with the original's cipher, and of the original.
    fn table(weft: [f64; 6], secretbox: [f64; 6]) -> Table {
        let names = [
            "weft sleeve encrypted",
            "weft sleeve secretbox",
            "original encrypted",
        ];
        let mut table = Table::new(Part::Tcp.columns(), &names);
        table.add(0, weft.to_vec());
        table.add(1, secretbox.to_vec());
        table.add(2, vec![1.0, 1.0, 1.0, 1.0, 100.0, 1.0]);
        table
    }

    fn verdict(table: &Table) -> (String, bool) {
        super::verdict(Part::Tcp, Underlay::Veth, table).expect("the part has goals")
    }

    /// The goals, and the lines below the second heading.
    fn parts(text: &str) -> (&str, &str) {
        text.split_once("\nThe same with the original's cipher")
            .expect("two headings")
    }

    #[test]
    fn all_goals_reached_is_said() {
        let (text, all) = verdict(&table(REACHED, REACHED));
        assert!(all, "{text}");
        let (goals, others) = parts(&text);
        assert_eq!(goals.matches(": reached\n").count(), 5, "{text}");
        assert_eq!(others.matches(": reached\n").count(), 5, "{text}");
    }

    #[test]
    fn one_missed_goal_is_named() {
        let (text, all) = verdict(&table(SLOW, REACHED));
        assert!(!all);
        let line = "throughput, one stream: at least 10 times; 9.9 times: MISSED";
        let (goals, others) = parts(&text);
        assert!(goals.contains(line), "{text}");
        assert!(!others.contains("MISSED"), "{text}");
    }

    #[test]
    fn what_the_originals_cipher_misses_is_told_and_decides_nothing() {
        let (text, all) = verdict(&table(REACHED, SLOW));
        assert!(all, "{text}");
        let (goals, others) = parts(&text);
        assert!(!goals.contains("MISSED"), "{text}");
        assert_eq!(others.matches(": MISSED\n").count(), 1, "{text}");
    }

    #[test]
    fn round_trips_have_a_goal_only_beside_another_binary() {
        let names = ["weft before encrypted", "weft sleeve encrypted"];
        let mut alone = Table::new(Part::Trips.columns(), &names[1..]);
        alone.add(0, vec![80.0, 100.0, 1.0, 1.0]);
        assert!(super::verdict(Part::Trips, Underlay::Veth, &alone).is_none());
        for (now, reached) in [(80.0, true), (81.0, false)] {
            let mut table = Table::new(Part::Trips.columns(), &names);
            table.add(0, vec![100.0, 200.0, 1.0, 1.0]);
            table.add(1, vec![now, 200.0, 1.0, 1.0]);
            let (text, all) =
                super::verdict(Part::Trips, Underlay::Veth, &table).expect("both took part");
            assert_eq!(all, reached, "{text}");
        }
    }

    #[test]
    fn the_sleeve_is_given_wireguards_cipher_before_they_are_compared() {
        let names = ["weft sleeve secretbox", "weft wg"];
        // With a cipher of 1,000 ns the sleeve would carry 200 thousand packets.
        for (rate, rest, reached) in [(190.0, 1100.0, 2), (189.0, 1100.0, 1), (190.0, 1101.0, 1)] {
            let mut table = Table::new(Part::Overhead.columns(), &names);
            table.add(0, vec![100.0, 3000.0, 1000.0, 1.0]);
            table.add(1, vec![rate, 1000.0, rest, 1.0]);
            let (text, all) =
                super::verdict(Part::Overhead, Underlay::Veth, &table).expect("goals");
            assert_eq!(text.matches(": reached\n").count(), reached, "{text}");
            assert_eq!(all, reached == 2);
        }
    }

    #[test]
    fn without_the_original_nothing_is_reached() {
        let names = ["weft sleeve encrypted", "weft sleeve secretbox"];
        let (text, all) = verdict(&Table::new(Part::Tcp.columns(), &names));
        assert!(!all);
        assert_eq!(text.matches("not measured: MISSED").count(), 10, "{text}");
    }
}
