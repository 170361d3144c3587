//! The pages of flows that other hosts send, and all that is printed of them.

use api::v1::flows::{Flows, Page};
use flows::{Merger, graph, suggest, text};
use policy::containers::Options;

/// Whatever the names are, they stay text: in the table, in the image, in the rules and in the NetworkPolicy.
pub fn run(bytes: &[u8]) {
    let Ok(pages) = serde_json::from_slice::<Vec<Page>>(bytes) else {
        return;
    };
    let mut merger = Merger::default();
    for page in pages {
        merger.add(page);
    }
    let domain = Some("weave.local".to_owned());
    let all = Flows {
        flows: merger.finish(),
        domain,
        ..Flows::default()
    };
    assert_eq!(text::table(&all.flows).lines().count(), all.flows.len() + 1);
    let image = graph::svg(&all.flows, &[]);
    let is_own = |tag: &str| {
        ["svg", "title", "style", "path", "text", "rect", "g>"]
            .iter()
            .any(|element| tag.trim_start_matches('/').starts_with(element))
    };
    assert!(image.split('<').skip(1).all(is_own), "{image}");
    for end in all
        .flows
        .iter()
        .take(4)
        .flat_map(|flow| [&flow.from, &flow.to])
    {
        let Ok(suggestion) = suggest::suggest(&all, &end.name, None) else {
            continue;
        };
        assert!(
            suggestion
                .text()
                .chars()
                .all(|character| character == '\n' || (' '..='~').contains(&character))
        );
        for rule in suggestion
            .options
            .values()
            .flat_map(|rules| rules.split(' '))
        {
            let keys = [(policy::containers::EGRESS.to_owned(), rule.to_owned())].into();
            assert!(
                Options::parse(&keys, all.domain.as_deref()).is_ok(),
                "{rule}"
            );
            assert!(!rule.contains('*') && !rule.starts_with("any:"), "{rule}");
        }
    }
}
